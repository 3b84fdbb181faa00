"""A stalled queue in memory spills to the bookies, and affects no other queue."""

import asyncio

import pytest

from broker.protocols.amqp.methods import Method
from broker.settings import BrokerLimits
from ledger.run_writer import SequentialWriter
from magnetar.errors import BacklogQuotaExceeded, LedgerClosed
from metadata.spilled_ledgers import SpilledLedgers
from tests.broker.protocols.amqp.brokers import cluster, short_leases
from tests.broker.protocols.amqp.raw import Closed
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["cluster", "short_leases"]

SMALL = BrokerLimits(memory_bytes=1 << 20, memory_topic_bytes=400_000, memory_segment_bytes=50_000)
BODIES = [b"%05d" % number * 2_000 for number in range(200)]


async def listener(cluster, node, **arguments):
    raw = await cluster.client(node)
    await raw.bind(queue := await raw.declare("", exclusive=True, **arguments), "amq.fanout")
    return raw, queue


async def publish(raw, bodies=BODIES, **options) -> None:
    await raw.publish("", *bodies, exchange="amq.fanout", **options)


async def spilled(node) -> set[int]:
    return await SpilledLedgers(node._store).all()


async def until_deleted(node, ledger_ids) -> None:
    async def are_gone():
        return not await spilled(node)

    await eventually(are_gone)
    ledgers = node.broker.parts.spill_store._ledgers
    assert ledger_ids and not any([await ledgers.exists(one) for one in ledger_ids])


def queue_topic(node):
    return next(one for one in node.broker.registry.all() if one.memory)


async def test_stalled_listeners_keep_their_messages_in_order_within_the_memory_limits(cluster):
    node = await cluster.add(limits=SMALL)
    listeners = [await listener(cluster, node) for _ in range(4)]
    publisher = await cluster.client(await cluster.add())
    await publisher.bind(await publisher.declare("orders"), "amq.fanout")
    await listeners[0][0].consume(listeners[0][1], 1)

    await publish(publisher)

    assert await publisher.count("orders") == len(BODIES)
    assert node.broker.parts.memory_topics.budget.used_bytes <= SMALL.memory_bytes + (128 << 10)
    ledger_ids = await spilled(node)
    await listeners[0][0].call(Method.BASIC_RECOVER, True)
    await listeners[0][0].close()
    for raw, queue in listeners[1:]:
        await raw.consume(queue, no_ack=True)
        assert await raw.bodies(len(BODIES)) == BODIES

    async def is_trimmed():
        await asyncio.gather(*(one.maintain() for one in node.broker.registry.all()))
        return not await spilled(node)

    await eventually(is_trimmed)
    await until_deleted(node, ledger_ids)


async def test_spilled_messages_are_requeued_and_overtaken_by_a_higher_priority(cluster):
    raw, queue = await listener(cluster, node := await cluster.add(limits=SMALL), max_priority=3)
    await publish(raw, BODIES[:100])
    held = await raw.get(queue, no_ack=False)
    await publish(raw, [b"urgent"], priority=2)
    await publish(raw, BODIES[100:])
    queue_topic(node).log.evict_from_cache()

    raw.send(Method.BASIC_NACK, held.tag, False, True)
    await raw.consume(queue, no_ack=True)

    assert await raw.bodies(len(BODIES) + 1) == [b"urgent", *BODIES]
    assert queue_topic(node).unrecorded_bytes() > 0


@pytest.mark.parametrize("ending", ["connection", "stop", "kill"])
async def test_nothing_is_left_behind(cluster, ending):
    other = await cluster.add()
    await (await cluster.client(other)).declare("makes this broker the coordinator")
    raw, _ = await listener(cluster, node := await cluster.add(limits=SMALL))
    await publish(raw)
    ledger_ids = await spilled(node)
    assert await other.broker.parts.spill_store.clean_up() and await spilled(node) == ledger_ids

    if ending == "connection":
        raw.writer.close()
    elif ending == "stop":
        raw.writer.close()
        await node.stop()
        node.stop = lambda: asyncio.sleep(0)
    else:
        await cluster.kill(node)

    await until_deleted(other, ledger_ids)


async def test_a_failed_spill_is_repeated_and_loses_nothing(cluster, monkeypatch):
    monkeypatch.setattr("broker.topic.retention.memory_keeper.SPILL_RETRY_S", 0)
    close, failed = SequentialWriter.close, []

    async def fail_once(writer):
        if not failed:
            failed.append(writer.ledger_id)
            raise LedgerClosed("the bookies are gone")
        await close(writer)

    monkeypatch.setattr(SequentialWriter, "close", fail_once)
    raw, queue = await listener(cluster, node := await cluster.add(limits=SMALL))

    await publish(raw)

    await raw.consume(queue, no_ack=True)
    assert await raw.bodies(len(BODIES)) == BODIES
    await raw.close()
    await until_deleted(node, failed)


async def test_the_quota_of_a_listener_closes_no_channel_and_confirms_nothing_it_drops(cluster):
    raw, queue = await listener(cluster, await cluster.add())
    await raw.bind(await raw.declare("orders"), "amq.fanout")
    admin = (sdk := await cluster.sdk()).admin
    await admin.policies.set({"backlog_quota_bytes": -1}, topic="orders")
    quota = {"backlog_quota_bytes": 100_000, "backlog_quota_policy": "producer_reject"}
    await admin.policies.set(quota, namespace="public/default")

    async def has_quota():
        return queue_topic(cluster.nodes[0]).policies.backlog_quota_bytes > 0

    await eventually(has_quota)
    await raw.call(Method.CHANNEL_CLOSE, 200, "", 0, 0)
    await raw.call(Method.CHANNEL_OPEN, "")

    raw.start_publishing("", *BODIES, exchange="amq.fanout")

    assert await raw.count("orders") == len(BODIES) > await raw.count(queue)
    kept, publisher = await raw.count(queue), await cluster.client(cluster.nodes[0])
    publisher.start_publishing("", BODIES[0], exchange="amq.fanout")
    assert await publisher.confirmed() == [1]
    with pytest.raises(BacklogQuotaExceeded):
        await sdk.publish("amq.fanout", "", BODIES[0])
    await raw.call(Method.TX_SELECT)
    raw.start_publishing("", BODIES[0], exchange="amq.fanout")
    assert await raw.count(queue) == kept
    with pytest.raises(Closed, match="406"):
        await raw.call(Method.TX_COMMIT)
