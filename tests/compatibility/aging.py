"""Writes a data folder with default policies, and reports what is left of it as time passes.

    python tests/compatibility/aging.py write|report FOLDER

It runs with the packages on the import path, which may be those of the last release.
"""

import asyncio
import json
import sys
from collections import Counter
from pathlib import Path

from broker.topic.topic import Topic
from magnetar import Client, InitialPosition
from magnetar.runtime.clock import SystemClock
from server.folder_identity import renew_identity
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.compatibility.write_protocols import HOUR_MS, Server, running
from tests.sim.kafka import wire
from tests.support.waiting import eventually

AGES_HOURS = (0.5, 2, 48, 96, 200, 10_000)
"""One age on each side of every default retention."""
ROUNDS = 4
"""The rounds of maintenance after which retention has deleted all that it can."""
LATEST = InitialPosition.Latest
AWAY = {"clean": False, "session_expiry": 100 * 3_600}
BY_KAFKA = ("kafka-created", "kafka-used", "kafka-group", "kafka-unsubscribed")
PLAIN = ("unsubscribed", "skipped", "backlog", "consumed", "kept", "mqtt", *BY_KAFKA[1:])
LOGS = (*PLAIN, "kafka-created-partition-0", "halves-partition-0", "halves-partition-1")


async def publish(client: Client, topic: str, *payloads: bytes) -> None:
    async with await client.create_producer(topic) as producer:
        for payload in payloads:
            await producer.send(payload)


async def write_subscriptions(client: Client) -> None:
    subscriptions = client.admin.subscriptions
    await client.admin.topics.create("halves", 2)
    await client.admin.policies.set({"retention_minutes": -1}, topic="kept")
    for topic in ("unsubscribed", "skipped", "backlog", "consumed", "kept", "halves"):
        await client.admin.policies.set({"max_ledger_entries": 1}, topic=topic)
        await publish(client, topic, b"1", b"2", b"3")
    for topic in ("backlog", "consumed", "kept", "halves"):
        await subscriptions.create(topic, "early", InitialPosition.Earliest)
    await subscriptions.skip("backlog", "early", 1)
    for topic in ("consumed", "kept"):
        await subscriptions.clear_backlog(topic, "early")
    for topic in ("skipped", "backlog", "kept", "halves"):
        await (await client.subscribe(topic, "late", initial_position=LATEST)).close()
        await publish(client, topic, b"4")


async def write_records(server: Server) -> None:
    admin = server.client.admin
    async with kafka.connected(server.kafka) as raw:
        assert not (await raw.create("kafka-created")).error
        for topic in BY_KAFKA[1:]:
            await admin.topics.create(topic)
        for topic in BY_KAFKA:
            record = SystemClock().wall_ms(), None, b"record", ()
            assert not (await raw.produce(topic, wire.batch(record))).error
        assert not await raw.commit("behind", "kafka-group", 0)

    async def has_hold() -> bool:
        return any(one.kind == "group" for one in (await admin.topics.stats("kafka-group")).holds)

    await eventually(has_hold)
    for topic in ("kafka-used", "kafka-group"):
        await admin.subscriptions.create(topic, "late", LATEST)


async def write(folder: Path) -> None:
    async with running(folder) as server:
        await write_subscriptions(server.client)
        await write_records(server)
        async with mqtt.connected(server.mqtt, "away", **AWAY) as device:
            await device.subscribe("commands")
            await device.disconnect()
        async with mqtt.connected(server.mqtt, "sensor") as sensor:
            await sensor.publish("readings", b"20", b"21")
            await sensor.publish("commands", b"stop")
    (folder / "written.json").write_text(json.dumps(SystemClock().wall_ms()))


async def connect_clients(server: Server) -> None:
    """Use the topics as the applications do after an upgrade, with default arguments."""
    async with mqtt.connected(server.mqtt, "sensor"), kafka.connected(server.kafka) as raw:
        for topic in BY_KAFKA:
            await raw.fetch(topic)
    for topic in ("skipped", "backlog", "kept", "halves"):
        await (await server.client.subscribe(topic, "late")).close()


async def contents(client: Client, topic: str) -> dict[str, object]:
    stored = []
    async with await client.create_reader(topic) as reader:
        while await reader.has_message_available():
            stored.append((await reader.read_next(30_000)).data.decode())
    subscriptions = client.admin.subscriptions
    backlogs = {
        name: [one.data.decode() for one in await subscriptions.peek(topic, name, 100)]
        for name in await subscriptions.list(topic)
    }
    return {"stored": stored, "backlogs": backlogs}


async def report(folder: Path) -> None:
    """Write `report.json`, with the messages and the backlogs of each topic at each age."""
    renew_identity(folder)  # a copy would count as a restore
    wall_ms, maintain, rounds = SystemClock.wall_ms, Topic.maintain, Counter[str]()
    written_ms = json.loads((folder / "written.json").read_text())

    async def counted(topic: Topic) -> None:
        await maintain(topic)
        rounds[topic.name.rpartition("/")[2]] += 1

    Topic.maintain = counted
    found = {}
    for hours in AGES_HOURS:
        shift_ms = written_ms + round(hours * HOUR_MS) - wall_ms(SystemClock())
        SystemClock.wall_ms = lambda clock, shift_ms=shift_ms: wall_ms(clock) + shift_ms
        async with running(folder, maintenance_interval_s=0.05) as server:
            await connect_clients(server)
            for topic in LOGS:
                await server.client.admin.topics.stats(topic)
            rounds.clear()
            await eventually(lambda: min(rounds[topic] for topic in LOGS) > ROUNDS)
            for topic in LOGS:
                found[f"{topic} after {hours} h"] = await contents(server.client, topic)
    (folder / "report.json").write_text(json.dumps(found))


if __name__ == "__main__":
    asyncio.run({"write": write, "report": report}[sys.argv[1]](Path(sys.argv[2])))
