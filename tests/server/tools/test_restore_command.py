"""`magnetar restore` as a process, with real bookies, from the backup of a standalone."""

import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from typer.testing import CliRunner

from magnetar import InitialPosition, MessageId, sync
from magnetar.cli.app import app
from magnetar.errors import MagnetarError
from server.local.commands import ROOT
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.memory_objects import flipped
from tests.server.commands import RUN_LIMIT_S, run
from tests.server.standalone import Standalone, standalone  # noqa: F401
from tests.support.waiting import eventually_blocking

pytestmark = [pytest.mark.extended, pytest.mark.timeout(600)]

PAYLOADS = [b"%05d" % number * 2_000 for number in range(300)]
ACKNOWLEDGED = 5
WAIT_S = 90
SMALL_PARTS = ("--set=internal.offload.block_bytes=32768", "--set=internal.topic_page_ledgers=10")
EAGER = [
    f"--set={one}"
    for one in (
        "internal.gc_interval_s=0.1",
        "repair.check_interval_s=0.1",
        "repair.audit_interval_s=1",
        "repair.lost_after_s=1",
        "repair.close_timeout_s=0.1",
    )
]


@dataclass(frozen=True)
class Original:
    store: Path
    ids: dict[str, list[MessageId]]


def succeed(*arguments) -> str:
    result = CliRunner().invoke(app, [*map(str, arguments)], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def refuse(*arguments) -> str:
    error = CliRunner().invoke(app, [*map(str, arguments)]).exception
    assert isinstance(error, MagnetarError), error
    return str(error)


def refuses_to_start(*arguments) -> bool:
    status, _, errors = run(*map(str, arguments))
    return status == 1 and "is unfinished; wait for `magnetar restore`" in errors


def killed_restore(reads: int, *arguments) -> None:
    command = [sys.executable, "-m", "tests.server.tools.killed_restore", reads, "restore"]
    done = subprocess.run(
        [*map(str, (*command, *arguments))], capture_output=True, cwd=ROOT, timeout=RUN_LIMIT_S
    )
    assert done.returncode == -signal.SIGKILL, done.stderr


def files(folder: Path) -> dict[Path, bytes]:
    return {one: one.read_bytes() for one in folder.rglob("*") if one.is_file()}


def objects(store: Path) -> set[Path]:
    """Return the offloaded objects. Unlike `glob`, `os.walk` accepts that folders vanish."""
    found = (Path(folder, name) for folder, _, names in os.walk(store) for name in names)
    return {one for one in found if one.relative_to(store).parts[1:-2] == ("ledgers",)}


@pytest.fixture(scope="module")
def original(tmp_path_factory) -> Original:
    folder = tmp_path_factory.mktemp("original")
    server, store, ids = Standalone(folder / "data"), folder / "store", {}
    server.start("--object-store", str(store), *SMALL_PARTS)
    try:
        with sync.Client(server.url) as client:
            cold = {"offload_threshold_bytes": 0, "offload_deletion_lag_ms": 0}
            for topic, policies in (("warm", {}), ("cold", cold | {"max_ledger_entries": 12})):
                client.admin.topics.create(topic)
                client.admin.policies.set(policies | {"retention_minutes": -1}, topic=topic)
                consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
                ids[topic] = [producer.send(one) for one in PAYLOADS]
                for _ in range(ACKNOWLEDGED):
                    consumer.acknowledge(consumer.receive())
                consumer.close()
            prepare_features(client)
            eventually_blocking(lambda: len(objects(store)) >= 24, timeout_s=WAIT_S, pause_s=0.1)
            eventually_blocking(
                lambda: client.admin.topics.stats("cold").offload.both_tiers_bytes == 0,
                timeout_s=WAIT_S,
                pause_s=0.1,
            )
            succeed("backup", "--url", server.url)
    finally:
        server.kill()
    return Original(store, ids)


def prepare_features(client: sync.Client) -> None:
    """Leave a compacted topic, a resize that a subscription has not passed, and a transaction."""
    topics = client.admin.topics
    producer = client.create_producer("compacted")
    client.admin.policies.set({"retention_minutes": -1}, topic="compacted")
    for value in (b"old", b"latest"):
        producer.send(value, partition_key="k")
    topics.compact("compacted")
    eventually_blocking(lambda: first_compacted(client) == b"latest", timeout_s=WAIT_S, pause_s=0.1)

    topics.create("resized", partitions=2)
    client.subscribe("resized", "s").close()
    producer = client.create_producer("resized")
    for number, payload in enumerate(PAYLOADS[:8]):
        if number == 4:
            topics.resize("resized", 1)
        producer.send(payload, partition_key="k")

    client.subscribe("open", "s").close()
    producer = client.create_producer("open")
    producer.send(b"undecided", transaction=client.transaction(15))
    producer.send(b"behind it")


def first_compacted(client: sync.Client) -> bytes:
    with client.create_reader("compacted", read_compacted=True) as reader:
        return reader.read_next().data


def check_messages(url: str, original: Original) -> None:
    with sync.Client(url) as client:
        for topic, ids in original.ids.items():
            new = client.create_producer(topic).send(b"new")
            consumer = client.subscribe(topic, "s", initial_position=InitialPosition.Earliest)
            wanted = [*zip([*ids, new], [*PAYLOADS, b"new"], strict=True)][ACKNOWLEDGED:]
            found = [consumer.receive(1000 * WAIT_S) for _ in wanted]
            assert [(one.message_id, one.data) for one in found] == wanted
            consumer.acknowledge_cumulative(found[-1])
        assert first_compacted(client) == b"latest"
        consumer = client.subscribe("resized", "s")
        for payload in PAYLOADS[:8]:
            consumer.acknowledge(message := consumer.receive(1000 * WAIT_S))
            assert message.data == payload
        consumer = client.subscribe("open", "s")
        consumer.acknowledge(message := consumer.receive(1000 * WAIT_S))
        assert message.data == b"behind it"


def test_a_folder_is_restored_after_a_kill_and_leaves_the_original_alone(original, standalone):  # noqa: F811
    before, offloaded, data = files(original.store), objects(original.store), standalone.data
    shared = ("--object-store", original.store)
    arguments = (original.store, "--data", data, *shared)
    killed_restore(100, *arguments)
    ports = ("--port", standalone.port, "--http-port", standalone.admin_port)
    assert refuses_to_start("standalone", "--data", data, *ports)
    assert "give it again" in refuse("restore", original.store, "--data", data)

    printed = succeed("restore", *arguments)
    assert printed.count("the state of 20") == 2
    assert f"magnetar standalone --data {data} --object-store {original.store}" in printed
    assert 24 <= len(objects(original.store) - offloaded) <= len(offloaded)
    assert "has topics" in refuse("restore", *arguments)

    sweeps = ("--set", "offload.sweep_interval_s=1")
    assert "restored or copied" not in standalone.start(*map(str, shared), *sweeps)
    check_messages(standalone.url, original)
    succeed("doctor", "--url", standalone.url)
    succeed("backup", "--url", standalone.url)
    assert "several clusters" in refuse("restore", original.store, "--data", data.with_name("x"))
    with sync.Client(standalone.url) as client:
        client.admin.topics.truncate("cold")
    eventually_blocking(lambda: objects(original.store) == offloaded, timeout_s=WAIT_S, pause_s=0.1)
    succeed("backup", "--keep", 1, "--url", standalone.url)
    assert before.items() <= files(original.store).items()


def test_a_cluster_gets_three_copies_although_the_tool_and_a_bookie_were_killed(original, tmp_path):
    backup = min(one.name for one in original.store.glob("backups/*/summaries/*"))
    with ProcessCluster(tmp_path, bookies=4, brokers=1, bookie_options=EAGER) as cluster:
        where = ("--metadata", cluster.metadata_url)
        arguments = (original.store, backup, *where)
        assert "brokers are running (broker-1)" in refuse("restore", *arguments)
        stop([cluster.children["broker-1"]])
        killed_restore(100, *arguments)
        stop([cluster.children["bookie-1"]])
        killed_restore(60, *arguments)
        assert refuses_to_start(*cluster._commands["broker-1"][3:])
        cluster.start_again("bookie-1")

        assert "Start the brokers." in succeed("restore", *arguments)
        report = json.loads(succeed("fsck", *where, "--json"))
        assert not report["findings"] and report["intact_copies"] == 3 * report["ledgers"] > 0
        cluster.start_again("broker-1")
        check_messages(cluster.service_url, original)
        assert not any("restored from a backup" in one.log.read_text() for one in cluster._started)


def test_a_refused_restore_leaves_the_folder_as_it_was(original, tmp_path):
    data = tmp_path / "data"
    assert "has no backup;" in refuse("restore", tmp_path, "--data", data)
    assert "has no backup 1;" in refuse("restore", original.store, "1", "--data", data)
    unmounted = ("--metadata", f"served://{LOOPBACK}:{free_port()}", "--object-store", data)
    assert "mount or create it" in refuse("restore", original.store, *unmounted)
    assert not data.exists()
    backup = min(one.name for one in original.store.glob("backups/*/summaries/*"))
    (tmp_path / "notes").touch()
    assert "it has notes" in refuse("restore", original.store, backup, "--data", tmp_path)
    assert [*tmp_path.iterdir()] == [tmp_path / "notes"]


def test_a_folder_that_has_lost_its_metadata_is_refused_as_it_is(original, standalone):  # noqa: F811
    backup = min(one.name for one in original.store.glob("backups/*/summaries/*"))
    arguments = ("restore", original.store, backup, "--data", data := standalone.data)
    standalone.start()
    standalone.kill()
    shutil.rmtree(data / "metadata")
    (data / "metadata").mkdir()
    before = files(data)
    assert "it has bookie" in refuse(*arguments)
    assert files(data) == before

    ports = ("--port", standalone.port, "--http-port", standalone.admin_port)
    assert not refuses_to_start("standalone", "--data", data, *ports)  # creates another cluster
    assert "belongs to bookie" in refuse(*arguments)
    assert not refuses_to_start("standalone", "--data", data, *ports)


def test_a_folder_of_an_unused_standalone_can_be_restored_into(original, standalone):  # noqa: F811
    backup = min(one.name for one in original.store.glob("backups/*/summaries/*"))
    standalone.start()
    standalone.kill()
    killed_restore(100, original.store, backup, "--data", standalone.data)
    ports = ("--port", standalone.port, "--http-port", standalone.admin_port)
    assert refuses_to_start("standalone", "--data", standalone.data, *ports)
    succeed("restore", original.store, backup, "--data", standalone.data)
    standalone.start()
    check_messages(standalone.url, original)


@pytest.mark.slow  # a reader waits for `offload.missing_object_s` before it reports the loss
@pytest.mark.timeout(300)
def test_a_damaged_backup_is_restored_without_its_damaged_ledgers(original, standalone, tmp_path):  # noqa: F811
    backup = min(one.name for one in original.store.glob("backups/*/summaries/*"))
    store = Path(shutil.copytree(original.store / "backups", tmp_path / "store/backups")).parent
    arguments = ["restore", str(store), backup, "--data", str(standalone.data)]
    series = next(store.glob(f"backups/*/summaries/{backup}")).parents[1]
    damaged = [original.ids["warm"][0].ledger_id, original.ids["cold"][12].ledger_id]
    for ledger_id in damaged:
        (segment,) = series.glob(f"ledgers/{ledger_id}/*")
        segment.write_bytes(flipped(segment.read_bytes()))

    failed = CliRunner().invoke(app, arguments)
    assert failed.exit_code == 1 and "add --skip-damaged" in failed.output
    done = CliRunner().invoke(app, [*arguments, "--skip-damaged"])
    assert done.exit_code == 1 and "the restore is finished, but" in done.output
    assert sorted(map(int, re.findall(r"Not restored: ledger (\d+)", done.output))) == sorted(
        damaged
    )

    standalone.start()
    with sync.Client(standalone.url) as client:
        client.create_producer("warm").send(b"new")
        assert client.subscribe("warm", "s").receive(1000 * WAIT_S).data == b"new"
        with client.create_reader("cold", original.ids["cold"][24]) as reader:
            assert reader.read_next().data in PAYLOADS[24:26]
        with client.create_reader("cold", MessageId.earliest) as reader:
            assert [reader.read_next().data for _ in range(12)] == PAYLOADS[:12]
            with pytest.raises(MagnetarError, match="lost"):
                reader.read_next(1000 * WAIT_S)


def test_a_copy_contacts_the_peers_only_if_they_are_kept(standalone, tmp_path):  # noqa: F811
    store, policy = tmp_path / "store", {"replication_clusters": "east,west"}
    with socket.create_server((LOOPBACK, 0)) as peer:

        def was_contacted() -> bool:
            contacted = False
            while select.select([peer], [], [], 0)[0]:
                peer.accept()[0].close()
                contacted = True
            return contacted

        standalone.start("--backup-store", str(store))
        with sync.Client(standalone.url) as client:
            client.admin.clusters.rename("east")
            client.admin.clusters.create("west", f"magnetar://{LOOPBACK}:{peer.getsockname()[1]}")
            client.admin.policies.set(policy, namespace="public/default")
            client.create_producer("t").send(b"for west")
            client.admin.policies.set({"active_cluster": "west"}, namespace="public/default")
        succeed("backup", "--url", standalone.url)
        standalone.kill()
        was_contacted()

        standalone.data = tmp_path / "copy"
        assert "--peers drop" in refuse("restore", store, "--data", standalone.data)
        assert not standalone.data.exists()
        succeed("restore", store, "--data", standalone.data, "--peers", "drop")
        standalone.start()
        with sync.Client(standalone.url) as client:
            client.create_producer("t").send(b"no standby any more")
            assert [one.name for one in client.admin.clusters.list()] == ["east"]
            eventually_blocking(
                lambda: not client.admin.topics.stats("t").replication,
                timeout_s=WAIT_S,
                pause_s=0.1,
            )
        standalone.kill()
        assert not was_contacted()

        standalone.data = tmp_path / "replacement"
        succeed("restore", store, "--data", standalone.data, "--peers", "keep")
        standalone.start()
        eventually_blocking(was_contacted, timeout_s=WAIT_S, pause_s=0.1)
