"""Operators restore a disk from a snapshot, and copy a folder while it is in use (R17)."""

import asyncio
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from magnetar import Client
from magnetar.errors import MagnetarError
from server.local.process_cluster import ProcessCluster
from tests.chaos.traffic import read_log
from tests.server.standalone import Standalone

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

READ_LIMIT_S = 60.0
REPORT_WAIT_S = 6.0
"""The time to wait for every bookie to report in the metadata how far its log is synced."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path / "cluster", brokers=1) as processes:
        yield processes


async def publish(url: str, topic: str, numbers: range) -> list[bytes]:
    sent = [b"%d" % number for number in numbers]
    async with Client(url, operation_timeout_seconds=60) as client:
        producer = await client.create_producer(topic, send_timeout_millis=60_000)
        await (await producer.send_many(sent))
    return sent


def stop(cluster: ProcessCluster, name: str) -> None:
    child = cluster.children[name]
    child.signal(signal.SIGTERM)
    child.process.wait(60)


async def test_a_bookie_restored_from_a_snapshot_loses_no_acknowledged_message(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    """What it lost is on a bookie that comes later; a third one never had it."""
    disk, snapshot = cluster.directory / "bookie-1", tmp_path / "snapshot"
    sent = await publish(cluster.service_url, "t", range(100))
    stop(cluster, "bookie-1")
    shutil.copytree(disk, snapshot)
    cluster.restart("bookie-1")
    cluster.kill("bookie-3")
    sent += await publish(cluster.service_url, "t", range(100, 200))
    await asyncio.sleep(REPORT_WAIT_S)
    for name in ("broker-1", "bookie-1", "bookie-2"):
        cluster.kill(name)
    shutil.rmtree(disk)
    shutil.move(snapshot, disk)
    for name in ("bookie-1", "bookie-3", "broker-1"):
        cluster.restart(name)

    with pytest.raises((MagnetarError, TimeoutError)):  # nobody there can say where the log ends
        async with asyncio.timeout(10):
            await read_log(cluster.service_url, "t")
    cluster.restart("bookie-2")

    async with asyncio.timeout(READ_LIMIT_S):
        assert await read_log(cluster.service_url, "t") == sent
    assert "restored to an earlier state" in (cluster.directory / "bookie-1.log").read_text()


async def test_bookies_killed_together_are_whole(cluster: ProcessCluster) -> None:
    sent = await publish(cluster.service_url, "t", range(1000))
    for name in (*cluster.bookie_names, "broker-1"):
        cluster.kill(name)
    for name in (*cluster.bookie_names, "broker-1"):
        cluster.restart(name)

    async with asyncio.timeout(READ_LIMIT_S):
        assert await read_log(cluster.service_url, "t") == sent
    for name in cluster.bookie_names:
        assert "limbo" not in (cluster.directory / f"{name}.log").read_text()


@pytest.mark.parametrize("first", ["bookie", "metadata", "bookie/log"])
async def test_a_standalone_folder_copied_while_it_was_in_use_opens(
    tmp_path: Path, first: str
) -> None:
    """Copying takes its time, so the part copied first is older than the other."""
    original, copy = Standalone(tmp_path / "data"), Standalone(tmp_path / "copy")
    original.start()
    try:
        sent = await publish(original.url, "t", range(100))
        time.sleep(REPORT_WAIT_S)
        shutil.copytree(original.data / first, copy.data / first)
        await publish(original.url, "t", range(100, 200))
        time.sleep(REPORT_WAIT_S)
        rest = shutil.ignore_patterns(Path(first).name)
        shutil.copytree(original.data, copy.data, ignore=rest, dirs_exist_ok=True)
    finally:
        original.kill()

    copy.start()
    try:
        found = await read_log(copy.url, "t")
        assert found[:100] == sent
        more = await publish(copy.url, "t", range(200, 300))
        assert await read_log(copy.url, "t") == found + more
    finally:
        copy.kill()
