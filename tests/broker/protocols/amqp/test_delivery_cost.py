"""Guards the cost of a queue's deliveries by counting Python calls and entries."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from broker.access.rules import CONSUME
from broker.api.requests import SYSTEM
from broker.features.queues.exchanges.receiver import MAX_UNREPORTED_BYTES
from broker.features.queues.routing.message import Message, properties_of
from broker.protocols.amqp.methods import Method, method_frame
from broker.settings import BrokerLimits
from tests.broker.call_counts import calls_per_message, total
from tests.broker.protocols.amqp.raw import connected
from tests.support.cluster import InProcessCluster

BURST = 128
HANDLER = [
    f"broker/protocols/amqp/{one}.py" for one in ("channel", "client", "connection", "consuming")
]
LINK = [
    "broker/cluster/links/",
    "broker/features/queues/exchanges/receiver.py",
    "broker/features/queues/owned_queue.py",
    "broker/features/queues/queue_session.py",
]
LOWEST_BACKLOG_BYTES = 64 << 10


@asynccontextmanager
async def declared(**options):
    """Yield a broker, and a client that has declared the queue `q` there."""
    async with (
        InProcessCluster() as made,
        made.broker("b1", amqp_port=0, **options) as node,
        connected(node.amqp_address) as raw,
    ):
        await raw.declare("q")
        yield node, raw


async def test_a_burst_to_eight_consumers_that_acknowledge_each_message():
    async with declared() as (_, raw):
        for _ in range(8):
            await raw.consume("q", prefetch=BURST)

        async def burst() -> None:
            await raw.publish("q", *[bytes(1_000)] * BURST)
            tags = [one.tag for one in await raw.receive(BURST)]
            raw.writer.write(b"".join(method_frame(1, Method.BASIC_ACK, x, False) for x in tags))
            await raw.count("q")

        calls = await calls_per_message([burst])

    assert 0.5 < total(calls, *HANDLER) / BURST < 2
    assert 1 < total(calls, *LINK) / BURST < 4.5


@pytest.mark.parametrize(("size_bytes", "most"), [(2_000, 256), (700, 512), (10, 2_000)])
async def test_a_batch_is_large_only_if_its_messages_are(size_bytes, most):
    async with declared() as (node, _):
        link = await node.broker.exchanges.link(SYSTEM, CONSUME, "public/default", "q")
        await link.purge()  # opens the link
        message = Message("", "q", properties_of({}), bytes(size_bytes))
        stored = asyncio.Queue()

        link.appender.add(
            [message] * 3_000,
            [message.size_bytes] * 3_000,
            lambda start, end, _error: stored.put_nowait(end - start),
            None,
        )

        assert most * 0.75 < await stored.get() <= most


async def test_a_consumer_that_acknowledges_nothing_gets_more_than_the_lowest_backlog():
    limits = BrokerLimits(consumer_backlog_bytes=LOWEST_BACKLOG_BYTES)
    async with declared(limits=limits) as (_, raw):
        await raw.consume("q", prefetch=100)

        for _ in range(30):
            await raw.publish("q", bytes(MAX_UNREPORTED_BYTES // 3))

        assert len(await raw.receive(30)) == 30


@pytest.mark.parametrize("uses_get", [False, True])
async def test_one_message_at_a_time_needs_no_write_no_task_and_no_encoding(uses_get):
    async with declared() as (_, raw):
        await raw.publish("q", *[bytes(1_000)] * 100)
        if not uses_get:
            await raw.consume("q", prefetch=1)

        async def take() -> None:
            [one] = [await raw.get("q", no_ack=False)] if uses_get else await raw.receive()
            raw.send(Method.BASIC_ACK, one.tag, False)

        calls = await calls_per_message([take])

    assert total(calls, "broker/topic/subscriptions/acknowledging.py:_apply") > 0.7
    assert total(calls, "ledger/chain.py:submit") < 0.3
    assert total(calls, "broker/cluster/links/session.py:_spawn") == 0
    assert total(calls, "client/magnetar/entry/select.py:select") == 0
    assert total(calls, "client/magnetar/entry/view.py:__init__") < 0.3
