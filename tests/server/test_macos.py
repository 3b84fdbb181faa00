"""`magnetar standalone` in a process that imitates macOS."""

import signal
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from magnetar import MessageId
from magnetar.sync import Client
from tests.server.standalone import Standalone, standalone

__all__ = ["standalone"]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the imitation needs Linux")


@pytest.mark.extended
def test_standalone_syncs_fully_and_survives_a_kill(standalone: Standalone, tmp_path: Path) -> None:
    record = tmp_path / "calls"
    module = "tests.server.imitated_macos", str(record)

    def newly_synced() -> set[Path]:
        calls = [line.split(" ", 1) for line in record.read_text().splitlines()]
        record.write_text("")
        assert {call for call, _ in calls} == {"F_FULLFSYNC"}
        return {
            Path(path).relative_to(standalone.data.resolve(), walk_up=True) for _, path in calls
        }

    standalone.start(module=module)
    assert {Path(".."), Path("bookie/log"), Path("bookie/index")} <= newly_synced()
    with Client(standalone.url) as client:
        producer = client.create_producer("t")
        assert Path("metadata") in newly_synced()
        for payload in (b"one", b"two"):
            producer.send(payload)
            producer.flush()
            assert Path("bookie/log") in {path.parent for path in newly_synced()}

    standalone.kill()
    standalone.start(module=module)

    with Client(standalone.url) as client:
        reader = client.create_reader("t", MessageId.earliest)
        assert [reader.read_next(30_000).data for _ in range(2)] == [b"one", b"two"]
    with urlopen(f"http://127.0.0.1:{standalone.admin_port}/metrics") as answer:
        metrics = answer.read()
    assert b"magnetar_broker_serving 1" in metrics
    assert b"process_cpu_seconds_total" not in metrics, "/proc is hidden"
    assert standalone.kill(signal.SIGTERM) == 0
    assert Path("bookie/index") in newly_synced()
