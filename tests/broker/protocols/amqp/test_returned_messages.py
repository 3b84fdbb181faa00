"""A message that a consumer had no room for is not overtaken by later ones."""

import asyncio
from functools import partial

import pytest

from broker.access.rules import CONSUME
from broker.api.requests import SYSTEM
from broker.cluster.links.link_pb2 import Attach
from broker.features.queues.routing.message import Message, properties_of
from broker.topic.on_done import done
from tests.broker.protocols.amqp.conftest import WAIT_S, declare, ours
from tests.broker.protocols.amqp.sink import BODIES, Sink

NAMESPACE = "public/default"


async def consumed(node, name: str, sink: Sink, *, is_batch: bool) -> list[bytes]:
    requests = node.broker.exchanges
    link = await requests.link(SYSTEM, CONSUME, NAMESPACE, name)
    await link.purge()  # opens the link
    for bodies in [BODIES] if is_batch else [[one] for one in BODIES]:
        messages = [Message("", name, properties_of({}, 1), body) for body in bodies]
        await asyncio.gather(
            *(done(partial(requests.store, NAMESPACE, [link.queue], one)) for one in messages)
        )
    number = await link.receiver.attach(sink, Attach())
    link.receiver.offer(number)
    async with asyncio.timeout(WAIT_S):
        await sink.has_all.wait()
    await link.receiver.cancel(number)
    return sink.bodies


@pytest.mark.extended
@ours
@pytest.mark.parametrize("arguments", [{}, {"max_priority": 3}], ids=["plain", "priorities"])
@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    ("rooms", "refused"),
    [([4], {1}), ([2], {2, 3}), ([4, 1], {1, 2})],
    ids=["first", "second", "again with less room"],
)
def test_a_refused_message_keeps_its_place(cluster, here, arguments, is_batch, rooms, refused):
    for node in cluster.nodes:
        sink, queue = Sink(rooms, refused), declare(here, **arguments)

        assert cluster.run(consumed(node, queue, sink, is_batch=is_batch)) == BODIES
