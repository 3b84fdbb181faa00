"""The link from this broker to one generation of a queue."""

from collections.abc import Awaitable, Callable
from typing import override

from broker.cluster.links.deliveries import Deliveries
from broker.cluster.links.link import Link, LinkContext
from broker.cluster.links.link_pb2 import Count, Empty, Open, Request, Response
from broker.cluster.links.unencoded import Unencoded
from broker.features.queues.exchanges.appender import Appender
from broker.features.queues.exchanges.receiver import Receiver
from broker.features.queues.records import encode_change
from broker.features.queues.routing.policies import Policies
from broker.features.queues.routing.values import Change, Queue, QueueCounts
from magnetar.errors import MagnetarError, TopicNotFound


class QueueLink(Link):
    """Publishes to and consumes from one queue, for all connections of this broker.

    If the queue's topic is gone, `on_missing` chooses the error with which the requests fail.
    """

    def __init__(
        self,
        context: LinkContext,
        namespace: str,
        queue: Queue,
        find_owner: Callable[[str], Awaitable[str]],
        on_closed: Callable[[], None] = lambda: None,
        on_missing: Callable[[TopicNotFound], Awaitable[MagnetarError]] | None = None,
        *,
        create: bool = False,
        current_policies: Callable[[], Policies | None] = lambda: None,
    ) -> None:
        super().__init__(context, on_closed)
        self._queue = queue
        self._current_policies = current_policies
        self.appender = Appender(self, queue)
        self.receiver = Receiver(self, queue.name, lambda: self.queue)
        self._find_owner = find_owner
        self._on_missing = on_missing
        self._open = Open(
            namespace=namespace,
            queue=encode_change(Change(queue)),
            create=create,
            producer_name=self.appender.producer_name,
        )

    @property
    def queue(self) -> Queue:
        """The queue with the latest policies that this broker knows."""
        if (policies := self._current_policies()) is not None:
            self._queue = self._queue.under(policies)
        return self._queue

    @override
    def touch(self) -> None:
        """Restart the idle timeout, and keep the policies current while there are consumers."""
        super().touch()
        if self.receiver.is_busy:
            self._current_policies()

    async def count(self, request: Count) -> QueueCounts:
        """Return the queue's counts. Raises ResourceInUse if the request's conditions fail."""
        self.receiver.flush()
        response = await self.call(Request(count=request))
        return QueueCounts(response.messages, response.consumers, response.dead_letter_problem)

    async def purge(self) -> int:
        """Delete the messages that no consumer holds, and return their number."""
        self.receiver.flush()
        return (await self.call(Request(purge=Empty()))).messages

    @property
    @override
    def is_busy(self) -> bool:
        return super().is_busy or bool(self.appender) or self.receiver.is_busy

    @override
    async def find_owner(self, unreachable: str) -> str:
        return await self._find_owner(unreachable)

    @override
    def opening(self) -> Open:
        return self._open

    @override
    def opened(self, response: Response) -> None:
        self.appender.opened(response)
        self.receiver.opened()

    @override
    def delivered(self, response: Unencoded) -> None:
        assert isinstance(response, Deliveries)
        self.receiver.received(response)

    @override
    async def before_end(self, error: MagnetarError) -> MagnetarError:
        if isinstance(error, TopicNotFound) and self._on_missing is not None:
            return await self._on_missing(error)
        return error

    @override
    def ended(self, error: MagnetarError) -> None:
        self.appender.fail(error)
        self.receiver.ended(error)
