"""Writes a data folder with groups, queues, MQTT sessions, transactions, schemas and compaction.

    python -m tests.compatibility.write_protocols FOLDER

Run it with the tree of the release whose formats are to be kept. The server stops once in order,
and then ends with SIGKILL. `written.json` in the folder has the time, and the ids that tests need.
"""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pika

import server.parts as parts
from magnetar import TOMBSTONE, Client, ConsumerType, InitialPosition
from magnetar.runtime.network import Address
from magnetar.schema import AvroSchema
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.kafka.transacting import Producer
from tests.broker.protocols.mqtt import raw as mqtt
from tests.sim.kafka import wire
from tests.support.waiting import eventually

EARLIEST = InitialPosition.Earliest
HOUR_MS = 3_600_000
TIMEOUT_MS = 900_000
KAFKA_CONFIGS = {
    "t": {"retention.ms": "-1"},
    "expiring": {"retention.ms": str(HOUR_MS)},
    "compact": {"cleanup.policy": "compact"},
    "compact-delete": {"cleanup.policy": "compact,delete", "retention.ms": "60000"},
    "compact-lag": {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"},
}
COMPACTED_CHANGES = [("a", b"a1"), ("b", b"b1"), ("c", b"c1"), ("a", b"a2"), ("b", None)]
LATER_CHANGES = [("d", b"d1"), ("d", b"d2")]
QUEUE_ARGUMENTS = {
    "invoices": {"x-max-length": 1_000, "x-dead-letter-exchange": "rejected"},
    "rejects": {},
    "urgent jobs": {"x-max-priority": 5},
}
NUMBER = {"name": "number", "type": "long"}
FRAGILE = {"name": "fragile", "type": "boolean", "default": False}


class Server(NamedTuple):
    client: Client
    http: Address
    kafka: Address
    amqp: Address
    mqtt: Address

    def rabbit(self) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters(LOOPBACK, self.amqp.port))

    async def registry(self, method: str, path: str, body: object = None) -> Any:
        """Call Confluent's API."""
        url = f"http://{self.http}/registry/public/default/{path}"
        async with aiohttp.request(method, url, json=body, raise_for_status=True) as response:
            return await response.json(content_type=None)


@asynccontextmanager
async def running(
    folder: Path, stores: parts.ObjectStores | None = None, **settings: float
) -> AsyncIterator[Server]:
    listen, *others = (Address(LOOPBACK, free_port()) for _ in range(5))
    options = parts.Standalone(
        folder,
        listen,
        others[0],
        settings=settings,
        kafka_port=others[1].port,
        amqp_port=others[2].port,
        mqtt_port=others[3].port,
        stores=stores or parts.ObjectStores(),
    )
    async with parts.serve_standalone(options), Client(f"magnetar://{listen}") as client:
        yield Server(client, *others)


def parcel(*fields: dict[str, Any]) -> AvroSchema:
    return AvroSchema(None, {"type": "record", "name": "Parcel", "fields": list(fields)})


async def compact(client: Client, topic: str) -> None:
    await client.admin.topics.compact(topic)
    await until_compacted(client, topic)


async def until_compacted(client: Client, topic: str) -> None:
    async def is_done() -> bool:
        found = (await client.admin.topics.stats(topic)).compaction
        return bool(found and found.messages and not found.uncompacted_bytes)

    await eventually(is_done)


async def send_changes(client: Client, topic: str, changes: list) -> None:
    async with await client.create_producer(topic) as producer:
        for key, value in changes:
            await producer.send(TOMBSTONE if value is None else value, partition_key=key)


async def produce_changes(raw: kafka.RawClient, topic: str, changes: list) -> None:
    for key, value in changes:
        record = time.time_ns() // 1_000_000, key.encode(), value, ()
        assert not (await raw.produce(topic, wire.batch(record))).error


async def write_compacted(server: Server) -> None:
    client = server.client
    await client.admin.policies.set({"compaction_threshold_bytes": 1}, topic="by-policy")
    await send_changes(client, "by-policy", COMPACTED_CHANGES + LATER_CHANGES)
    await until_compacted(client, "by-policy")
    await send_changes(client, "on-request", COMPACTED_CHANGES)
    await compact(client, "on-request")
    async with kafka.connected(server.kafka) as raw:
        for topic, configs in KAFKA_CONFIGS.items():
            assert not (await raw.create(topic, configs=configs)).error
        for topic in ("expiring", "compact", "compact-delete", "compact-lag"):
            await produce_changes(raw, topic, COMPACTED_CHANGES)
    for topic in ("compact", "compact-delete"):
        await compact(client, topic)


async def write_later_changes(server: Server) -> None:
    await send_changes(server.client, "on-request", LATER_CHANGES)
    async with kafka.connected(server.kafka) as raw:
        for topic in ("compact", "compact-delete", "compact-lag"):
            await produce_changes(raw, topic, LATER_CHANGES)


async def write_schemas(server: Server, written: dict[str, Any]) -> None:
    client = server.client
    for fields, value in (
        ((NUMBER,), {"number": 1}),
        ((NUMBER, FRAGILE), {"number": 2, "fragile": True}),
    ):
        async with await client.create_producer("parcels", schema=parcel(*fields)) as producer:
            await producer.send(value)
    body = {"schema": json.dumps({"type": "record", "name": "Keg", "fields": [NUMBER]})}
    written["schema_id"] = (await server.registry("POST", "subjects/t-value/versions", body))["id"]


def write_queues(server: Server) -> None:
    with server.rabbit() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("shop", "topic", durable=True)
        channel.exchange_declare("rejected", "fanout", durable=True)
        for name, arguments in QUEUE_ARGUMENTS.items():
            channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind("invoices", "shop", "order.*")
        channel.queue_bind("rejects", "rejected")
        for number in range(5):
            properties = pika.BasicProperties("text/plain", headers={"number": number})
            channel.basic_publish("shop", "order.paid", b"%d" % number, properties)
        for priority in (1, 5, 3):
            properties = pika.BasicProperties(priority=priority)
            channel.basic_publish("", "urgent jobs", b"%d" % priority, properties)


def consume_from_queue(server: Server) -> None:
    """Acknowledge the second invoice, and reject the third."""
    with server.rabbit() as connection:
        channel = connection.channel()
        tags = [channel.basic_get("invoices")[0].delivery_tag for _ in range(3)]
        channel.basic_ack(tags[1])
        channel.basic_reject(tags[2], requeue=False)
        channel.queue_bind("invoices", "shop", "refund.#")


async def write_sessions(server: Server) -> None:
    async with mqtt.connected(server.mqtt, "sensor") as sensor:
        await sensor.publish("config/rate", b"10", retain=True)
        async with mqtt.connected(server.mqtt, "display", **mqtt.PERSISTENT) as display:
            await display.subscribe("kitchen/#", qos=2)
            await sensor.publish("kitchen/heat", b"20", b"21", qos=2)
            await display.receive()
            await display.disconnect()
        async with mqtt.connected(server.mqtt, "worker", **mqtt.PERSISTENT) as worker:
            await worker.subscribe("$share/pool/jobs")
            await worker.disconnect()


async def publish_to_sessions(server: Server) -> None:
    async with mqtt.connected(server.mqtt, "sensor") as sensor:
        await sensor.publish("kitchen/heat", b"22", qos=2)
        await sensor.publish("jobs", b"paint")
        await sensor.publish("config/unit", b"C", retain=True)


async def write_ended_transactions(server: Server) -> None:
    client = server.client
    async with await client.create_producer("payments") as producer:
        for name in (b"committed", b"aborted", b"open"):
            await producer.send(name)
    await transact(client, "commit", b"committed")
    await transact(client, "abort", b"aborted")
    async with kafka.connected(server.kafka) as raw:
        kafka_producer = await Producer.start(raw, "ended")
        for value, commits in ((b"committed", True), (b"aborted", False)):
            await kafka_producer.send(value)
            assert not await kafka_producer.end(commits)
        assert not await raw.commit("idle", "t", 1, metadata="note")


async def transact(client: Client, ending: str, payment: bytes) -> None:
    """Acknowledge a payment and publish it as a booking. An empty `ending` leaves that open."""
    consumer = await client.subscribe(
        "payments", "booking", consumer_type=ConsumerType.Shared, initial_position=EARLIEST
    )
    while (message := await consumer.receive(10_000)).data != payment:
        pass
    transaction = client.transaction(timeout=TIMEOUT_MS / 1_000)
    await (await client.create_producer("bookings")).send(payment, transaction=transaction)
    await consumer.acknowledge(message, transaction=transaction)
    if ending:
        await getattr(transaction, ending)()
        await consumer.close()


async def write_open_transactions(server: Server, written: dict[str, Any]) -> None:
    await transact(server.client, "", b"open")
    await (await server.client.create_producer("bookings")).send(b"behind")
    async with kafka.connected(server.kafka) as raw:
        written["member"] = await raw.join_alone("active")
        assert not await raw.commit("active", "t", 2, *written["member"])
        producer = await Producer.start(raw, "open", TIMEOUT_MS)
        await producer.send(b"open")
        assert not await producer.commit_offset(3)
        written["producer"] = producer.identity


async def write(folder: Path) -> None:
    written: dict[str, Any] = {}
    async with running(folder) as server:
        await write_compacted(server)
        await write_schemas(server, written)
        await asyncio.to_thread(write_queues, server)
        await write_sessions(server)
        await write_ended_transactions(server)
    async with running(folder) as server:
        await write_later_changes(server)
        await asyncio.to_thread(consume_from_queue, server)

        async def waiting() -> list[int]:
            queues = server.client.admin.queues
            return [(await queues.get(name)).messages for name in ("invoices", "rejects")]

        await eventually(waiting, [3, 1])
        await publish_to_sessions(server)
        await write_open_transactions(server, written)
        written["time_ms"] = time.time_ns() // 1_000_000
        (folder / "written.json").write_text(json.dumps(written, indent=1) + "\n")
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    asyncio.run(write(Path(sys.argv[1])))
