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

NAMESPACE = "public/default"
BODIES = [b"a", b"b", b"c", b"d"]


class Sink:
    """Offers `rooms[n]` after n deliveries, but refuses those whose numbers are in `refused`.

    A consumer does that when another one of its channel has just used the global prefetch.
    """

    def __init__(self, rooms: list[int], refused: set[int]) -> None:
        self._rooms, self._refused, self._deliveries = rooms, refused, 0
        self.bodies: list[bytes] = []
        self.has_all = asyncio.Event()

    def credit(self) -> int:
        return self._rooms[min(self._deliveries, len(self._rooms) - 1)]

    def deliver(self, message, _held) -> bool:
        self._deliveries += 1
        if self._deliveries in self._refused:
            return False
        self.bodies.append(message.body)
        if len(self.bodies) == len(BODIES):
            self.has_all.set()
        return True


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
