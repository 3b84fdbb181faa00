"""A disk that runs full under `magnetar standalone`, and the way out of it."""

import urllib.request
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError

import pytest

import magnetar
from magnetar.errors import ConnectionFailed, OperationTimeout
from tests.client.waiting import set_operation_timeout
from tests.server.small_disk import small_disk
from tests.server.standalone import Standalone
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def ready_text(standalone: Standalone) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{standalone.admin_port}/readyz") as answer:
        return str(answer.read().decode())


async def test_a_full_disk_is_emptied_by_consuming_and_publishing_goes_on(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 48) as disk:
        standalone = Standalone(disk / "data")
        standalone.start()
        try:
            async with magnetar.Client(standalone.url) as client:
                consumer = await client.subscribe("t", "s")
                producer = await client.create_producer("t", send_timeout_millis=3000)
                published = 0
                with pytest.raises(OperationTimeout, match=r"its disk is full: \d+ of \d+ bytes"):
                    while True:
                        await producer.send(bytes(1_000_000))
                        published += 1
                assert published > 30
                assert "no messages can be stored" in ready_text(standalone)
                for _ in range(published):
                    await consumer.acknowledge(await consumer.receive(5000))
                await producer.close()
                async with await client.create_producer("t", send_timeout_millis=90_000) as again:
                    await again.send(b"there is room")
                assert ready_text(standalone) == "ready\n"
        finally:
            standalone.kill()


async def test_one_moment_without_any_space_leaves_nothing_behind(tmp_path: Path) -> None:
    """Something else fills the disk to the last byte, then is deleted."""
    with small_disk(tmp_path / "disk", 48) as disk:
        standalone = Standalone(disk / "data")
        standalone.start()
        try:
            async with magnetar.Client(standalone.url) as client:
                async with await client.create_producer("t") as producer:
                    await producer.send(b"before")
                fill(disk / "other")
                set_operation_timeout(client, 3)
                with pytest.raises(ConnectionFailed, match="its disk is full"):
                    for number in range(100):  # the last blocks of the files still have room
                        await client.create_producer(new := f"new-{number}")
                with pytest.raises(HTTPError, match="503") as refusal:
                    ready_text(standalone)
                refusal.value.close()
                (disk / "other").unlink()
                set_operation_timeout(client, 30)
                await eventually(lambda: is_ready(standalone), timeout_s=60, pause_s=0.1)
                for topic in ("t", new):
                    async with await client.create_producer(topic) as producer:
                        await producer.send(b"after")
        finally:
            standalone.kill()


def is_ready(standalone: Standalone) -> bool:
    try:
        return ready_text(standalone) == "ready\n"
    except HTTPError as refusal:
        refusal.close()
        return False


def fill(path: Path) -> None:
    """Until not a byte more has room."""
    with path.open("wb", buffering=0) as file:
        for size_bytes in (1 << 16, 512):
            with suppress(OSError):
                while True:
                    file.write(bytes(size_bytes))
