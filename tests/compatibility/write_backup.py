"""Writes a data folder, and its object store with offloaded ledgers and a backup.

    python -m tests.compatibility.write_backup FOLDER

Run it with the tree of the release whose formats are to be kept. The data also has users, ACLs,
limits, a share group, policies of queues, ledgers of retained messages and a gap in the offsets.
The server ends with SIGKILL. `written.json` in the folder has the values that tests need.
"""

import asyncio
import json
import os
import signal
import sys
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import server.parts as parts
from magnetar import Client
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.admin.exchange_values import QueuePolicy
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.kafka.sharing import take
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.mqtt.retaining import NAMES, SMALL, retain
from tests.compatibility.write_protocols import Server, running
from tests.server.commands import succeed
from tests.sim.kafka import wire
from tests.sim.kafka.share_member import ACCEPT, REJECT, RELEASE, ShareMember
from tests.support.waiting import eventually

SALES = "shop/sales"
DENIAL = Acl("User:ann", "all", "topic", "salaries", permission="deny")
PATTERNS = PatternPermission("clerks", read="^jobs")
FILTER = "number STARTSWITH '0'"
OFFLOADED = [b"%02d" % number for number in range(12)]
FOREVER = {"retention.ms": "-1"}
SETTINGS = {"maintenance_interval_s": 0.1, "mqtt.retained_bytes": SMALL.retained_bytes}


def running_with_store(data: Path) -> AbstractAsyncContextManager[Server]:
    """Run a server whose object store is beside its data folder."""
    options = {"object_store": str(data.with_name("store"))}
    return running(data, parts.ObjectStores.of(options, create_folders=True), **SETTINGS)


async def write_tenant(client: Client) -> str:
    """Return the hash of the user's password."""
    admin = client.admin
    await admin.tenants.create("shop")
    await admin.tenants.set_limits("shop", {"max_users": 1})
    await admin.namespaces.create(SALES)
    await admin.users.create("ann", "a sample password", tenant="shop", groups=["clerks"])
    await admin.acls.create(SALES, [DENIAL])
    await admin.permissions.set_patterns(SALES, PATTERNS)
    [user] = await admin.users.export(tenant="shop")
    return user.password_hash


async def write_queues(client: Client) -> None:
    admin = client.admin
    await admin.policies.set({"mqtt_joins_amq_topic": True}, namespace="public/default")
    await admin.queues.set_policy(QueuePolicy("short", "^alarms$", {"max-length": 9}))
    await admin.queues.create("alarms")
    await admin.exchanges.create("shards", "x-consistent-hash")
    await admin.exchanges.bind("amq.topic", "shards", "alarm.#", to_exchange=True)
    await admin.exchanges.bind("shards", "alarms", "1")


async def alarms(client: Client) -> int:
    return (await client.admin.queues.get("alarms")).messages


async def write_mqtt(server: Server) -> None:
    async with mqtt.connected(server.mqtt, "sensor") as sensor:
        await retain(sensor, NAMES)
        await sensor.publish("alarm/smoke", b"old")
    await eventually(lambda: alarms(server.client), 1)


async def write_offloaded(client: Client) -> None:
    policies = {"offload_threshold_bytes": 0, "offload_deletion_lag_ms": 0, "max_ledger_entries": 4}
    await client.admin.policies.set(policies, topic="cold")
    await (await client.subscribe("cold", "audit", filter=FILTER)).close()
    async with await client.create_producer("cold") as producer:
        for payload in OFFLOADED:
            await producer.send(payload, properties={"number": payload.decode()})

    async def is_only_in_store() -> bool:
        found = (await client.admin.topics.stats("cold")).offload
        return bool(found and found.offloaded_bytes and not found.both_tiers_bytes)

    await eventually(is_only_in_store)


async def write_share_group(raw: kafka.RawClient) -> None:
    assert not (await raw.create("t", configs=FOREVER)).error
    member = ShareMember(raw.call, "first")
    assert not (await member.heartbeat("t")).error
    await raw.produce("t", wire.batch(b"accepted", b"released", b"rejected"))
    await take(member, 3)
    assert not await member.acknowledge({0: ACCEPT, 1: RELEASE, 2: REJECT})


async def back_up(client: Client) -> None:
    async def state() -> str:
        return (await client.admin.backups.status()).latest.state

    await client.admin.backups.start()
    await eventually(state, "complete")


async def write(folder: Path) -> None:
    data, written = folder / "data", {}
    async with running_with_store(data) as server, kafka.connected(server.kafka) as raw:
        written["password_hash"] = await write_tenant(server.client)
        await write_queues(server.client)
        await write_share_group(raw)
        assert not (await raw.create("gap", configs=FOREVER)).error
        await raw.produce("gap", wire.batch(b"before"))
    await asyncio.to_thread(succeed, "cluster", "mark-restored", "--data", data)
    async with running_with_store(data) as server, kafka.connected(server.kafka) as raw:
        written["after_gap"] = (await raw.produce("gap", wire.batch(b"after"))).base_offset
        await write_mqtt(server)
        await write_offloaded(server.client)
        await back_up(server.client)
        (folder / "written.json").write_text(json.dumps(written, indent=1) + "\n")
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    asyncio.run(write(Path(sys.argv[1]).resolve()))
