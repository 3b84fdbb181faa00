"""Readers get the same from the bookies and from the store, also if a ledger moves meanwhile."""

import asyncio

import pytest

from ledger.managed_log import ManagedLog
from ledger.position import BEFORE_FIRST
from magnetar import ConsumerType, InitialPosition, MessageId
from tests.broker.offloading import OFFLOAD_LIMITS, filled, moved_to_store, with_store
from tests.broker.protocols.pulsar import chunking as chunks
from tests.broker.topic.compaction.compacted import rest_of
from tests.broker.topic.replication.clusters import TOPIC, WAIT_MS, clusters
from tests.broker.world import NO_POLICIES, world
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

VALUES = [b"a0", b"b0", b"a1", b"b1", chunks.B, b"committed", b"urgent", b"a2"]


def shown(messages):
    return [(one.data, one.partition_key, str(one.message_id)) for one in messages]


async def fill(cluster):
    client, roll = cluster.client, (await cluster.topic()).log.managed.roll
    async with client.create_producer(TOPIC) as producer:
        for value in VALUES[:4]:
            producer.send(value, partition_key=value[:1].decode())
        await producer.flush()
        async with client.transaction() as transaction:
            await producer.send(b"aborted", partition_key="b", transaction=transaction)
            await roll()
            await transaction.abort()
        await chunks.send_chunks(cluster.node, "b0 b1 b2", TOPIC)
        async with client.transaction() as transaction:
            await producer.send(b"committed", partition_key="c", transaction=transaction)
        await roll()
        await producer.send(b"urgent", partition_key="u", priority=9)
        await producer.send(b"a2", partition_key="a")


async def seen_by_readers(client, name):
    """Return what a reader, each seek, a search and a queue with priorities get."""
    async with client.create_reader(TOPIC, MessageId.earliest) as reader:
        messages = await rest_of(reader)
        assert [one.data for one in messages] == VALUES
        seen = [shown(messages)]
        stored = [
            one async for page in client.admin.messages.search(TOPIC) for one in page.messages
        ]
        for where in [*(x.message_id for x in messages), *(x.append_timestamp for x in stored)]:
            await reader.seek(where)
            seen.append(shown(await rest_of(reader)))
    options = {"consumer_type": ConsumerType.Shared, "initial_position": InitialPosition.Earliest}
    async with client.subscribe(TOPIC, name, **options) as consumer:
        queue = [await consumer.receive(WAIT_MS) for _ in VALUES]
    assert queue[0].data == b"urgent"
    return seen, stored, shown(queue)


@pytest.mark.extended
async def test_seeks_searches_copies_and_compaction_are_the_same():
    settings = {"object_store": MemoryObjects(), "offload": OFFLOAD_LIMITS, "pulsar_port": 0}
    async with clusters(
        "east", "west", settings=settings, retention_minutes=-1, priority_dispatch=True
    ) as (east, west):
        await east.client.admin.topics.create(TOPIC)
        await east.cut_off(west)
        await fill(east)
        warm = await seen_by_readers(east.client, "warm")
        await moved_to_store(await east.topic())
        await east.client.admin.topics.unload(TOPIC)

        assert await seen_by_readers(east.client, "cold") == warm
        await east.reconnect(west)
        await east.drained()
        async with west.client.create_reader(TOPIC, MessageId.earliest) as reader:
            assert [one.data for one in await rest_of(reader)] == VALUES
        await east.client.admin.topics.compact(TOPIC)
        topic = await east.topic()
        await eventually(lambda: topic.log.compacted_run is not None)
        async with east.client.create_reader(TOPIC, read_compacted=True) as reader:
            assert shown(await rest_of(reader)) == warm[0][0][3:]


@pytest.mark.parametrize("reads_before", [0, 1, 3])
async def test_a_ledger_may_leave_the_bookies_in_the_middle_of_a_search(monkeypatch, reads_before):
    async with world() as made:
        topic = await filled(await with_store(made, NO_POLICIES))
        expected = await topic.log.read_bodies(BEFORE_FIRST, 100, 1 << 20)
        topic.log.evict_from_cache()
        read_bookies, reads = ManagedLog._read_bookies, []

        async def overtaken(*arguments):
            reads.append(arguments)
            if len(reads) == reads_before + 1:
                await asyncio.create_task(moved_to_store(topic))
                topic.log.managed._readers.clear()  # as if the bookies had collected their garbage
            return await read_bookies(*arguments)

        monkeypatch.setattr(ManagedLog, "_read_bookies", overtaken)
        after, found = await topic.log.before_ordinal(13), []
        while more := await topic.log.read_bodies(after, 4, 1 << 20):
            found, after = found + more, more[-1].position

        assert len(reads) == reads_before + 1
        assert found == expected[13:]
