"""A folder with an object store opens whole, and so does its backup: see `write_backup`."""

import asyncio
import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from magnetar import Client
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import SystemClock
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.kafka.sharing import has_nothing, take
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.mqtt.retaining import NAMES
from tests.compatibility import write_backup
from tests.compatibility.conftest import RELEASES, unpack
from tests.compatibility.write_backup import DENIAL, OFFLOADED, PATTERNS, SALES, alarms
from tests.compatibility.write_protocols import HOUR_MS, Server
from tests.server.commands import RUN_LIMIT_S, succeed
from tests.sim.kafka.share_member import ShareMember
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture(params=[*RELEASES[3:], "this tree"])
def folder(request, tmp_path: Path) -> Path:
    if request.param in RELEASES:
        return unpack(request.param, tmp_path) / "backup"
    command = [sys.executable, "-m", write_backup.__name__, tmp_path / "written"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_LIMIT_S)
    assert done.returncode == -signal.SIGKILL, done.stderr
    return (tmp_path / "written").rename(tmp_path / "backup")  # as an archive is moved


async def test_the_folder_and_its_restored_backup_have_everything(folder: Path, monkeypatch):
    wall_ms = SystemClock.wall_ms  # an archive gets old, so nothing in it may expire
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: wall_ms(clock) + 365 * 24 * HOUR_MS)
    written, store = json.loads((folder / "written.json").read_text()), folder / "store"
    options = "--data", folder / "restored", "--object-store", store
    await asyncio.to_thread(succeed, "restore", store, *options)

    for name in ("data", "restored"):
        async with write_backup.running_with_store(folder / name) as server:
            await check_tenant(server.client, written["password_hash"])
            await check_offloaded(server.client)
            await check_kafka(server, written["after_gap"])
            await check_mqtt_and_queues(server)


async def check_tenant(client: Client, password_hash: str) -> None:
    admin = client.admin
    [user] = await admin.users.export(tenant="shop")
    assert (user.name, user.groups, user.password_hash) == ("ann", ("clerks",), password_hash)
    assert await admin.acls.list(SALES) == (DENIAL,)
    assert await admin.permissions.list_patterns(SALES) == (PATTERNS,)
    with pytest.raises(MagnetarError, match="max_users"):
        await admin.users.create("ben", "another password", tenant="shop")


async def check_offloaded(client: Client) -> None:
    assert (await client.admin.subscriptions.stats("cold", "audit")).filter == write_backup.FILTER
    async with await client.create_reader("cold") as reader:
        assert [(await reader.read_next(30_000)).data for _ in OFFLOADED] == OFFLOADED


async def check_kafka(server: Server, after_gap: int) -> None:
    async with kafka.connected(server.kafka) as raw:
        end = (await raw.produce("gap", batch(b"new"))).base_offset
        assert 1 < after_gap < end
        assert await raw.values("gap") == {0: b"before", after_gap: b"after", end: b"new"}
        member = ShareMember(raw.call, "second")
        assert not (await member.heartbeat("t")).error
        assert await take(member, 1) == {1: (b"released", 2)}
        assert await has_nothing(member)


async def check_mqtt_and_queues(server: Server) -> None:
    stats = await server.client.admin.queues.get("alarms")
    assert (stats.messages, stats.queue.policy) == (1, "short")
    async with mqtt.connected(server.mqtt, "display") as display:
        await display.subscribe("t/#")
        assert sorted(one.topic for one in await display.receive(len(NAMES))) == NAMES
        await display.publish("alarm/smoke", b"new")
    await eventually(lambda: alarms(server.client), 2)
