"""Killed servers start on a real ext4 whose device cannot read a sector of their log (R29)."""

import asyncio
import re
import shutil
import subprocess

import pytest

from magnetar import Client, InitialPosition
from server.local.process_cluster import ProcessCluster
from tests.chaos.traffic import read_log
from tests.failing_device import failing_device
from tests.server.standalone import Standalone
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

MESSAGES = [(b"order-%04d-" % number).ljust(3000, b".") for number in range(200)]
BAD = 40
MARK_WAIT_S = 3.0
"""The time in which a bookie indexes its last entries, and reports its mark."""
LIMIT_S = 120.0


@pytest.fixture
def device(tmp_path):
    with failing_device(tmp_path / "device") as mounted:
        yield mounted


@pytest.fixture
def server(device):
    made = Standalone(device.path / "data")
    made.start()
    yield made
    if made.process is not None:
        made.kill()


async def publish(url):
    async with Client(url, operation_timeout_seconds=60) as client:
        await (await client.subscribe("t", "s", initial_position=InitialPosition.Earliest)).close()
        producer = await client.create_producer("t", send_timeout_millis=60_000)
        message_ids = [await producer.send(message) for message in MESSAGES]
    await asyncio.sleep(MARK_WAIT_S)
    return message_ids


def fail_message(device, bookie, number):
    (log,) = (bookie / "log").glob("log-*")
    device.fail(log, log.read_bytes().index(MESSAGES[number]))
    return log


def doctor(server):
    done = subprocess.run(server.command("doctor"), capture_output=True, text=True, timeout=60)
    return done.stdout


async def read_from(url, message_id, count):
    async with Client(url) as client, await client.create_reader("t", message_id) as reader:
        return [(await reader.read_next(60_000)).data for _ in range(count)]


async def assert_serves_around_the_damage(server, message_ids):
    assert await read_from(server.url, InitialPosition.Earliest, BAD - 2) == MESSAGES[: BAD - 2]
    assert await read_from(server.url, message_ids[BAD + 2], 157) == MESSAGES[BAD + 3 :]
    named = r"cannot serve entr.* in ledger \d+ of t: .*log-0+1.*Input/output error"
    await eventually(lambda: re.search(named, doctor(server)), timeout_s=LIMIT_S)


async def test_a_standalone_serves_the_other_messages_and_names_the_missing_ones(device, server):
    message_ids = await publish(server.url)
    server.kill()
    fail_message(device, server.data / "bookie", BAD)

    server.start()

    await assert_serves_around_the_damage(server, message_ids)
    device.heal()
    assert await read_log(server.url, "t") == MESSAGES
    await eventually(lambda: "bookie" not in doctor(server), timeout_s=LIMIT_S)


@pytest.mark.parametrize("bad", [BAD, len(MESSAGES) - 1])
async def test_a_standalone_without_its_index_continues_once_the_error_has_passed(
    device, server, bad
):
    await publish(server.url)
    server.kill()
    shutil.rmtree(server.data / "bookie/index")
    fail_message(device, server.data / "bookie", bad)

    printed = server.start()

    assert re.search(r"log-0+1 cannot be read from offset .*Input/output error", printed)
    assert "restored" not in printed
    assert "limbo" in (findings := doctor(server)) and "Input/output error" in findings
    device.heal()
    await eventually(lambda: "bookie" not in doctor(server), timeout_s=LIMIT_S)
    assert await read_log(server.url, "t") == MESSAGES


async def test_a_standalone_without_its_index_gives_up_only_what_it_cannot_read(device, server):
    message_ids = await publish(server.url)
    server.kill()
    shutil.rmtree(server.data / "bookie/index")
    fail_message(device, server.data / "bookie", BAD)

    server.start("--accept-loss")

    await assert_serves_around_the_damage(server, message_ids)
    server.kill()
    device.heal()
    server.start()
    assert await read_log(server.url, "t") == MESSAGES


async def test_a_cluster_replaces_the_file_with_the_bad_sector(device, tmp_path):
    (folder := tmp_path / "cluster").mkdir()
    (device.path / "data").mkdir()
    (folder / "bookie-1").symlink_to(device.path / "data")
    with ProcessCluster(folder, brokers=1) as cluster:
        await publish(cluster.service_url)
        cluster.kill("bookie-1")
        log = fail_message(device, folder / "bookie-1", BAD)

        cluster.restart("bookie-1")

        assert "Input/output error" in (folder / "bookie-1.log").read_text()
        await eventually(lambda: not log.exists(), timeout_s=LIMIT_S)
        for name in ("bookie-2", "bookie-3"):
            cluster.kill(name)
        assert await read_log(cluster.service_url, "t") == MESSAGES
