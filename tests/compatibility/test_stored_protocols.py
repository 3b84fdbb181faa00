"""Groups, queues, sessions, transactions, schemas and compacted topics: see `write_protocols`."""

import asyncio
import json
from functools import partial
from pathlib import Path

import pytest

from broker.protocols.kafka.errors import KafkaCode
from magnetar import Client, ConsumerType
from magnetar.errors import IncompatibleSchema
from magnetar.runtime.clock import SystemClock
from server.folder_identity import renew_identity
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.kafka.transacting import Producer, committed_values, stable_offset
from tests.broker.protocols.mqtt import raw as mqtt
from tests.compatibility.conftest import SINCE_0_3
from tests.compatibility.write_protocols import (
    COMPACTED_CHANGES,
    FRAGILE,
    HOUR_MS,
    LATER_CHANGES,
    NUMBER,
    QUEUE_ARGUMENTS,
    Server,
    compact,
    parcel,
    running,
)
from tests.support.waiting import eventually

pytestmark = [pytest.mark.extended, SINCE_0_3]
TABLE = {"a": b"a2", "c": b"c1", "d": b"d2"}
COMPACTED = ("on-request", "by-policy", "compact", "compact-delete")


@pytest.fixture
def written(release: Path) -> dict:
    return json.loads((release / "protocols/written.json").read_text())


@pytest.fixture
def start(release: Path, written: dict, monkeypatch):
    """Start the server at a fixed time after the crash, since much of its data can expire."""
    wall_ms = SystemClock.wall_ms
    renew_identity(release / "protocols")  # an upgrade, although unpacking looks like a restore

    def start(after_ms: int = 10_000):
        shift_ms = written["time_ms"] + after_ms - wall_ms(SystemClock())
        monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: wall_ms(clock) + shift_ms)
        return running(release / "protocols", maintenance_interval_s=0.1)

    return start


async def test_kafkas_groups_and_transactions_continue(start, written: dict):
    async with start() as server, kafka.connected(server.kafka) as raw:
        idle = await raw.committed("idle", "t")
        assert (idle.offset, idle.metadata) == (1, "note")
        assert (await raw.committed("active", "t")).offset == 2
        assert await committed_values(raw) == ([b"committed"], 2)
        assert (await stable_offset(raw))[0] == KafkaCode.UNSTABLE_OFFSET_COMMIT

        assert not await Producer(raw, *written["producer"]).end(commits=True)

        async def values() -> list[bytes]:
            return (await committed_values(raw))[0]

        await eventually(values, [b"committed", b"open"])
        await eventually(partial(stable_offset, raw), (0, 3))
        assert not await raw.commit("active", "t", 3, *written["member"])
        assert (await Producer.start(raw, "ended")).epoch == 1


async def test_an_open_transaction_holds_its_messages_until_it_times_out(start):
    async def unbooked(client: Client, count: int) -> set[bytes]:
        async with await client.subscribe(
            "payments", "booking", consumer_type=ConsumerType.Shared
        ) as consumer:
            return {(await consumer.receive(30_000)).data for _ in range(count)}

    async with start() as server:
        reader = await server.client.create_reader("bookings")
        assert (await reader.read_next(30_000)).data == b"committed"
        assert not await reader.has_message_available()
        assert await unbooked(server.client, 1) == {b"aborted"}
    async with start(HOUR_MS) as server:
        reader = await server.client.create_reader("bookings")
        assert [(await reader.read_next(30_000)).data for _ in "12"] == [b"committed", b"behind"]
        assert await unbooked(server.client, 2) == {b"aborted", b"open"}


def drain_queues(server: Server) -> dict[str, list]:
    with server.rabbit() as connection:
        get = partial(connection.channel().basic_get, auto_ack=True)
        return {
            name: [one[1:] for one in iter(partial(get, name), (None, None, None))]
            for name in QUEUE_ARGUMENTS
        }


async def test_queues_keep_their_arguments_bindings_and_messages(start):
    async with start() as server:
        queues = await server.client.admin.queues.list()
        assert {one.name: dict(one.arguments) for one in queues} == QUEUE_ARGUMENTS
        for key in ("order.sent", "refund.asked"):
            assert await server.client.publish("shop", key, b"new") == ("invoices",)

        found = await asyncio.to_thread(drain_queues, server)

    assert {name: [body for _, body in messages] for name, messages in found.items()} == {
        "invoices": [b"0", b"3", b"4", b"new", b"new"],
        "rejects": [b"2"],
        "urgent jobs": [b"5", b"3", b"1"],
    }
    properties = found["invoices"][1][0]
    assert (properties.content_type, properties.headers["number"]) == ("text/plain", 3)
    assert found["rejects"][0][0].headers["x-first-death-queue"] == "invoices"


async def test_mqtt_sessions_and_retained_messages(start):
    async with start() as server:
        async with mqtt.connected(server.mqtt, "display", **mqtt.PERSISTENT) as display:
            assert display.session_present
            assert await display.payloads(2) == [b"21", b"22"]
        async with mqtt.connected(server.mqtt, "worker", **mqtt.PERSISTENT) as worker:
            assert await worker.payloads() == [b"paint"]
        async with mqtt.connected(server.mqtt, "new") as new:
            await new.subscribe("config/#")
            assert sorted(await new.payloads(2)) == [b"10", b"C"]


async def test_schemas_keep_their_versions_and_ids(start, written: dict):
    async with start() as server:
        client = server.client
        reader = await client.create_reader("parcels", schema=parcel(NUMBER, FRAGILE))

        assert [(await reader.read_next(30_000)).value for _ in "12"] == [
            {"number": 1, "fragile": False},
            {"number": 2, "fragile": True},
        ]
        assert len(await client.admin.schemas.list("parcels")) == 2
        with pytest.raises(IncompatibleSchema):
            await client.create_producer("parcels", schema=parcel(FRAGILE))
        by_id = await server.registry("GET", f"schemas/ids/{written['schema_id']}")
        assert json.loads(by_id["schema"])["name"] == "Keg"


async def tables(client: Client, topics) -> dict[str, dict]:
    found = {}
    for topic in topics:
        async with await client.create_table_view(topic) as table:
            found[topic] = dict(table)
    return found


async def test_compacted_topics_lose_nothing_in_a_year(start, request):
    """Release 0.3.0 applies neither `retention.ms` to compacted values, nor a compaction lag."""
    expected = dict.fromkeys((*COMPACTED, "compact-lag"), TABLE)
    is_of_0_3 = request.node.callspec.params["release"] == "release-0.3.0"
    if not is_of_0_3:
        async with start() as server:
            assert await tables(server.client, expected) == expected
        del expected["compact-delete"]  # it keeps values for a minute
    async with start(365 * 24 * HOUR_MS) as server, kafka.connected(server.kafka) as raw:
        client = server.client
        assert await tables(client, expected) == expected

        async def has_retention_run() -> bool:
            return not (await client.admin.topics.stats("expiring-partition-0")).messages

        await eventually(has_retention_run)
        if is_of_0_3:
            assert [*(await raw.values("compact-lag")).values()] == [
                value for _, value in COMPACTED_CHANGES + LATER_CHANGES
            ]
        for topic in filter(expected.__contains__, COMPACTED):
            await compact(client, topic)
    async with start(366 * 24 * HOUR_MS) as server:
        assert await tables(server.client, expected) == expected
