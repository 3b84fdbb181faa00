"""The work for acknowledgements that wait for the same write."""

import asyncio
from unittest.mock import patch

from broker.access.rules import CONSUME
from broker.api.requests import SYSTEM
from broker.cluster.links.link_pb2 import Outcome
from tests.broker.protocols.amqp.raw import connected
from tests.support.cluster import InProcessCluster


async def callbacks_to_acknowledge(node, raw, count: int) -> int:
    await raw.declare(queue := f"q{count}")
    await raw.publish(queue, *[b"x"] * count)
    link = await node.broker.exchanges.link(SYSTEM, CONSUME, "public/default", queue)
    received = [(await link.receiver.get())[0] for _ in range(count)]

    loop = asyncio.get_running_loop()
    with patch.object(loop, "call_soon", wraps=loop.call_soon) as call_soon:
        for _, held in received:
            held.settle(Outcome.ACKNOWLEDGE)
            link.receiver.flush()
        await link.receiver.settled()

    topic = node.broker.registry.get(f"persistent://public/default/{queue}")
    assert topic.subscription_named("queue").cursor.floor == count
    return call_soon.call_count


async def test_the_work_per_acknowledgement_does_not_grow_with_the_pending_ones():
    async with (
        InProcessCluster() as made,
        made.broker("b1", amqp_port=0) as node,
        connected(node.amqp_address) as raw,
    ):
        few = await callbacks_to_acknowledge(node, raw, 20)
        many = await callbacks_to_acknowledge(node, raw, 200)

    assert 1 < many / 200 < 2 * few / 20  # timers add some callbacks
