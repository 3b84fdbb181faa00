"""A cache of open producers, for sending to topics that are not known in advance."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from magnetar.errors import MagnetarError, ProducerQueueFull
from magnetar.redelivery_backoff import Delay
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.ticket import Ticket
from magnetar.transactions.transaction import Transaction

Create = Callable[[str], Awaitable[AnyProducer]]


class ProducerCache:
    """Keeps up to `max_producers` producers open, and closes the least recently used one first."""

    def __init__(self, create: Create, max_producers: int) -> None:
        self._create = create
        self._max_producers = max_producers
        self._producers: OrderedDict[str, AnyProducer] = OrderedDict()
        self._opening: dict[str, asyncio.Lock] = {}
        self._closing: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._producers)

    async def send(
        self,
        topic: str,
        content: bytes,
        properties: Mapping[str, str],
        partition_key: str | None = None,
        time_to_live: Delay | None = None,
        *,
        ordering_key: str | None = None,
        tag: str | None = None,
        deliver_at: int | None = None,
        deliver_after: Delay | None = None,
        priority: int = 0,
        after: Ticket | None = None,
        transaction: Transaction | None = None,
    ) -> Ticket:
        """Queue a message, opening a producer and waiting for queue space if necessary.

        If the message with the ticket `after` has failed by then, raise its error instead.
        """
        while True:
            producer = await self.producer(topic)
            if after is not None and after.error is not None:
                raise after.error
            try:
                return producer.send(
                    content,
                    properties,
                    partition_key,
                    ordering_key,
                    deliver_at=deliver_at,
                    deliver_after=deliver_after,
                    tag=tag,
                    priority=priority,
                    time_to_live=time_to_live,
                    transaction=transaction,
                )
            except ProducerQueueFull:
                await producer.ready()

    async def close(self) -> None:
        """Wait until the producers that were evicted from the cache have finished closing.

        Producers that are still in the cache stay open until the client closes them.
        """
        while self._closing:
            await asyncio.wait(self._closing)

    async def producer(self, topic: str) -> AnyProducer:
        """Return the topic's producer, opening it if necessary."""
        if (known := self._known(topic)) is not None:
            return known
        lock = self._opening.setdefault(topic, asyncio.Lock())
        try:
            async with lock:
                if (known := self._known(topic)) is not None:
                    return known
                made = await self._create(topic)
                self._producers[topic] = made
                self._close_oldest()
                return made
        finally:
            if not lock.locked():
                self._opening.pop(topic, None)

    def _known(self, topic: str) -> AnyProducer | None:
        producer = self._producers.get(topic)
        if producer is None or producer.closed:
            return None
        self._producers.move_to_end(topic)
        return producer

    def _close_oldest(self) -> None:
        while len(self._producers) > self._max_producers:
            topic, producer = self._producers.popitem(last=False)
            task = asyncio.get_running_loop().create_task(
                self._close(producer), name=f"magnetar: close the producer of {topic}"
            )
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def _close(self, producer: AnyProducer) -> None:
        with suppress(MagnetarError):  # the tickets have already reported any errors
            await producer.close()
