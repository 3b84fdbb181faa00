"""Collects the figures of queues from their owners, and from the records of unloaded topics."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple

from broker.access.context import acting_as, require_principal
from broker.access.rules import Resource
from broker.api.requests import SYSTEM
from broker.features.queues.requests import ExchangeRequests
from broker.features.queues.routing.names import queue_topic
from broker.features.queues.routing.values import Queue, QueueCounts
from broker.service.administration.limits import ALL_BROKERS_TIMEOUT_S, MAX_CONCURRENT_PARTITIONS
from broker.service.administration.operation import reads
from broker.service.administration.queues.exchanges import queue_info
from broker.service.administration.routing import Owner, Routing
from broker.service.monitoring.usage import QueueUsage, TopicUsage
from magnetar.abridge import quoted
from magnetar.admin.exchange_values import QueueStats
from magnetar.errors import ConnectionFailed, MagnetarError, ResourceNotFound, TopicNotFound
from magnetar.runtime.clock import yield_to_loop

MAX_LOADS: Final = 32
"""How many topics one listing may load, because their records lack the figures."""
QUEUES_PER_TURN: Final = 250
"""The number of queues to go through before yielding to the event loop."""
_UNKNOWN: Final = TopicUsage("", known=False)


class ListedQueue(NamedTuple):
    """A queue with its figures, or None if its owner did not give them."""

    namespace: str
    queue: Queue
    usage: QueueUsage | None


class QueueView:
    """The figures of queues, on behalf of the current principal."""

    def __init__(self, requests: ExchangeRequests, routing: Routing) -> None:
        self._requests = requests
        self._routing = routing

    @reads("queues.get")
    async def one(self, namespace: str, queue: Queue) -> ListedQueue:
        """Return a queue's current figures. This loads its topic, but is no use of the queue."""
        counts = await self._requests.inspect(require_principal(), namespace, queue)
        return ListedQueue(namespace, queue, await self._usage(namespace, queue, counts))

    @reads("queues.get")
    async def stats(self, namespace: str, name: str) -> QueueStats:
        """Like `one`, in the type of the admin API. Raises ResourceNotFound."""
        principal = require_principal()
        queue = (await self._requests.stored_topology(principal, namespace)).queue(name)
        counts = await self._requests.inspect(principal, namespace, queue)
        with acting_as(SYSTEM):  # a grant on a temporary queue does not name its topic
            usage = await self._usage(namespace, queue, counts)
        attached, tenant = usage.attached, Resource(namespace.partition("/")[0])
        if not await self._routing.access.allows(principal, "connections.list", tenant):
            attached = tuple(replace(one, connection="") for one in attached)
        return QueueStats(
            queue=queue_info(namespace, queue),
            messages=usage.ready,
            consumers=usage.consumers,
            dead_letter_problem=counts.dead_letter_problem,
            unacknowledged=usage.unacknowledged,
            incoming_per_second=usage.incoming.messages_per_second,
            outgoing_per_second=usage.outgoing.messages_per_second,
            attached=attached,
        )

    async def _usage(self, namespace: str, queue: Queue, counts: QueueCounts) -> QueueUsage:
        async def ask(owner: Owner, topic: str) -> QueueUsage:
            for row in (await owner.inspection.usage(topic)).topics:
                if row.queue is not None:
                    return row.queue
            # The topic was unloaded after it was counted.
            return QueueUsage(ready=counts.messages, consumers=counts.consumers)

        async with self._requests.in_time():
            return await self._routing.at_owner(queue_topic(namespace, queue), ask)

    @reads("exchanges.list")
    async def all(
        self, queues: Sequence[tuple[str, Queue]], *, needs_all: bool = False
    ) -> list[ListedQueue]:
        """Return the figures of these queues, each given with its namespace.

        It loads only topics whose figures nobody knows, such as after a crash of their owner.
        With `needs_all`, it may load more than `MAX_LOADS`, and raises ConnectionFailed unless each
        queue that still exists has figures.
        """
        if not queues:
            return []
        rows = await self._rows(shared_prefix({namespace for namespace, _ in queues}))
        found, loaded, unloaded = [], list[int](), list[int]()
        for index, (namespace, queue) in enumerate(queues):
            row = rows.get(queue_topic(namespace, queue).full, _UNKNOWN)
            found.append(ListedQueue(namespace, queue, _usage_in(row)))
            if found[-1].usage is None:
                (loaded if row.loaded else unloaded).append(index)
            if len(found) % QUEUES_PER_TURN == 0:
                await yield_to_loop()
        slots = asyncio.Semaphore(MAX_CONCURRENT_PARTITIONS)

        missing = {*loaded, *unloaded}

        async def complete(index: int) -> None:
            async with slots:
                with suppress(MagnetarError):
                    with suppress(ResourceNotFound, TopicNotFound):  # it was deleted meanwhile
                        found[index] = await self.one(*queues[index])
                    missing.remove(index)

        with suppress(TimeoutError):
            async with asyncio.timeout(ALL_BROKERS_TIMEOUT_S):
                to_load = unloaded if needs_all else unloaded[:MAX_LOADS]
                await asyncio.gather(*map(complete, loaded + to_load))
        if needs_all and missing:
            raise ConnectionFailed(
                f"the length of queue {quoted(queues[min(missing)][1].name)} is not known yet"
                f" ({len(missing):,} of {len(queues):,} are not); try again"
            )
        return found

    async def _rows(self, prefix: str) -> dict[str, TopicUsage]:
        reports, _ = await self._routing.at_every_broker(
            lambda broker, _name: broker.inspection.usage(prefix)
        )
        rows = [row for report in reports for row in report.topics]
        return {row.name: row for row in sorted(rows, key=lambda row: row.loaded)}


def shared_prefix(namespaces: set[str]) -> str:
    """Return the longest prefix of topics, a namespace or a tenant, that covers the namespaces."""
    for names in (namespaces, {one.partition("/")[0] for one in namespaces}):
        if len(names) == 1:
            return f"{min(names)}/"
    return ""


def _usage_in(row: TopicUsage) -> QueueUsage | None:
    if row.queue is not None or row.loaded or not row.known:
        return row.queue
    if row.subscriptions == 1 or not row.backlog_messages:
        return QueueUsage(row.backlog_messages)
    return None
