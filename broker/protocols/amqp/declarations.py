"""The methods that declare, bind and delete exchanges and queues."""

from typing import Any

from broker.features.queues.routing.values import (
    REPLY_PREFIX,
    REPLY_TO,
    Binding,
    Exchange,
    Queue,
    QueueCounts,
)
from broker.protocols.amqp.client import AmqpClient
from broker.protocols.amqp.methods import Method
from broker.protocols.amqp.publishing import Publishing
from magnetar.errors import ResourceNotFound


class Declarations:
    """Handles a channel's methods for exchanges, queues and bindings.

    A response that counts messages includes those that the channel has published before.
    """

    def __init__(self, client: AmqpClient, number: int, publishing: Publishing) -> None:
        self._client = client
        self._requests = client.requests
        self._caller = client.principal, client.namespace
        self._number = number
        self._publishing = publishing
        self._last_queue = ""

    def _respond(self, no_wait: bool, method: Method, *values: Any) -> None:
        if not no_wait:
            self._client.send(self._number, method, *values)

    def queue_name(self, given: str) -> str:
        """Return the given name or, if it is empty, that of the channel's last declared queue."""
        if not (name := given or self._last_queue):
            raise ResourceNotFound("no previously declared queue; name one")
        return name

    async def declare_exchange(
        self,
        _: int,
        name: str,
        kind: str,
        passive: bool,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        no_wait: bool,
        arguments: bytes,
    ) -> None:
        """Create an exchange or, if `passive`, only check that it exists."""
        if passive:
            await self._requests.exchange(*self._caller, name)
        else:
            wanted = Exchange(name, kind, durable, auto_delete, internal, arguments)
            await self._requests.declare_exchange(*self._caller, wanted)
        self._respond(no_wait, Method.EXCHANGE_DECLARE_OK)

    async def delete_exchange(self, _: int, name: str, if_unused: bool, no_wait: bool) -> None:
        await self._requests.delete_exchange(*self._caller, name, if_unused=if_unused)
        self._respond(no_wait, Method.EXCHANGE_DELETE_OK)

    async def bind_exchange(
        self, _: int, destination: str, source: str, key: str, no_wait: bool, arguments: bytes
    ) -> None:
        await self._requests.bind(*self._caller, Binding(source, destination, key, arguments, True))
        self._respond(no_wait, Method.EXCHANGE_BIND_OK)

    async def unbind_exchange(
        self, _: int, destination: str, source: str, key: str, no_wait: bool, arguments: bytes
    ) -> None:
        binding = Binding(source, destination, key, arguments, True)
        await self._requests.bind(*self._caller, binding, remove=True)
        self._respond(no_wait, Method.EXCHANGE_UNBIND_OK)

    async def declare_queue(
        self,
        _: int,
        given: str,
        passive: bool,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        no_wait: bool,
        arguments: bytes,
    ) -> None:
        """Create a queue or, if `passive`, only count it. An empty name asks for a new one."""
        await self._publishing.stored()
        connection = self._client.connection_id
        if given == REPLY_TO:
            name, counts = given, QueueCounts(0, 1)
        elif passive or given.startswith(REPLY_PREFIX):  # a responder checks for its requester
            name = self.queue_name(given)
            # Wait for all channels, because JMS browses on a new one.
            for stored in [*self._client.waits_until_stored.values()]:
                await stored()
            counts = await self._requests.count(*self._caller, name, connection)
        else:
            name = given or self._requests.new_queue_name()
            wanted = Queue(name, durable, auto_delete, arguments, connection if exclusive else "")
            counts = await self.declare(wanted, is_generated=not given)
        self._last_queue = name
        self._respond(no_wait, Method.QUEUE_DECLARE_OK, name, counts.messages, counts.consumers)

    async def declare(self, wanted: Queue, *, is_generated: bool) -> QueueCounts:
        """Create a queue without responding. An exclusive one ends with the connection."""
        if wanted.holder:  # first, because a request that fails may still take effect
            self._client.hold(wanted.name)
        return await self._requests.declare_queue(*self._caller, wanted, is_generated=is_generated)

    async def _bind(
        self, queue: str, exchange: str, key: str, arguments: bytes, *, remove: bool
    ) -> None:
        name = self.queue_name(queue)
        binding = Binding(exchange, name, key if key or queue else name, arguments)
        await self._requests.bind(*self._caller, binding, self._client.connection_id, remove=remove)

    async def bind_queue(
        self, _: int, queue: str, exchange: str, key: str, no_wait: bool, arguments: bytes
    ) -> None:
        """Bind a queue. If `queue` and `key` are empty, both mean the last declared queue."""
        await self._bind(queue, exchange, key, arguments, remove=False)
        self._respond(no_wait, Method.QUEUE_BIND_OK)

    async def unbind_queue(
        self, _: int, queue: str, exchange: str, key: str, arguments: bytes
    ) -> None:
        await self._bind(queue, exchange, key, arguments, remove=True)
        self._respond(False, Method.QUEUE_UNBIND_OK)

    async def purge_queue(self, _: int, queue: str, no_wait: bool) -> None:
        """Delete the messages that no consumer holds, and respond with their number."""
        await self._publishing.stored()
        name, connection = self.queue_name(queue), self._client.connection_id
        purged = await self._requests.purge(*self._caller, name, connection)
        self._respond(no_wait, Method.QUEUE_PURGE_OK, purged)

    async def delete_queue(
        self, _: int, queue: str, if_unused: bool, if_empty: bool, no_wait: bool
    ) -> None:
        await self._publishing.stored()
        name, connection = self.queue_name(queue), self._client.connection_id
        deleted = await self._requests.delete_queue(
            *self._caller, name, connection, if_unused=if_unused, if_empty=if_empty
        )
        self._client.exclusive_queues.pop(name, None)
        self._respond(no_wait, Method.QUEUE_DELETE_OK, deleted)
