"""Lists the queues and exchanges of many namespaces, with their figures. It loads no topic.

A queue is declared at one broker and counted at another, so the caller's broker joins its copy of
each topology with a few numbers per queue.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields, replace
from operator import attrgetter
from typing import Any, Final, NamedTuple

from broker.access.context import acting_as, require_principal
from broker.access.rules import Resource
from broker.api.requests import SYSTEM
from broker.features.queues.exchanges.unroutable import MAX_KEYS
from broker.features.queues.routing.names import queue_name, queue_topic
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import REPLY_PREFIX, Queue
from broker.service.administration.operation import reads
from broker.service.administration.paging import STILL_LISTING, Columns, Rows, reasons_of
from broker.service.administration.queues.exchanges import queue_info
from broker.service.administration.queues.local import QueueFigures
from broker.service.administration.queues.topologies import FoundTopologies, Topologies
from broker.service.administration.queues.view import shared_prefix
from broker.service.administration.routing import Owner, Routing, Silent
from broker.service.administration.topics.listing import check_scope, split_namespace
from broker.service.broker import Broker
from broker.service.doctor import queue_rules
from magnetar.admin.exchange_values import QueueSummary, UnroutableList, UnroutableMessages
from magnetar.admin.inspection_values import Finding
from magnetar.admin.pages import PageRequest
from magnetar.errors import ConnectionFailed, ResourceNotFound
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from tenants.administration import TenantAdministration

LIST: Final = "exchanges.list"
QUEUES_PER_TURN: Final = 1_000
"""The number of queues to go through before yielding to the event loop."""
_FIGURES: Final = QueueFigures._fields[2:]
_UNKNOWN: Final = QueueFigures("")
QUEUE_COLUMNS: Final = Columns[Any](
    lambda one: f"{one.namespace}/{one.name}",
    {
        "name": attrgetter("name", "namespace"),
        "namespace": attrgetter("namespace"),
        **{name.removesuffix("_per_second"): attrgetter(f"figures.{name}") for name in _FIGURES},
    },
)


class _Row(NamedTuple):
    namespace: str
    name: str
    queue: Queue
    figures: QueueFigures


class QueueLists:
    """Lists what the current principal may see."""

    def __init__(
        self, broker: Broker, store: MetadataStore, routing: Routing, tenants: TenantAdministration
    ) -> None:
        self._broker = broker
        self._routing = routing
        self._tenants = tenants
        self._topologies = Topologies(broker, store)

    @reads("queues.list")
    async def namespaces(self, tenant: str = "", namespace: str = "") -> list[str]:
        """Return `namespace`, or those of a tenant or the cluster whose queues the caller may list.

        Raises NotPermitted or ResourceNotFound for a namespace that is named.
        """
        principal, access = require_principal(), self._broker.access
        check_scope(tenant, namespace)
        if namespace:
            parts = split_namespace(namespace)
            await access.check(principal, LIST, Resource(*parts))
            await self._tenants.get_namespace(*parts)
            return [namespace]
        tenant, found = tenant or principal.tenant, []
        for name in (tenant,) if tenant else await self._tenants.list_tenants():
            with suppress(ResourceNotFound):
                for one in await self._tenants.list_namespaces(name):
                    if await access.allows(principal, LIST, Resource.named(namespace=one)):
                        found.append(one)
        return found

    @reads("queues.list")
    async def topologies(self, namespace: str = "") -> FoundTopologies:
        """Return the topology of a namespace, or those of all namespaces that have one."""
        return await self._topologies.read(await self.namespaces(namespace=namespace))

    @reads("exchanges.list")
    async def topology(self, namespace: str) -> Topology:
        """Return a namespace's topology. Do not change it. Raises ConnectionFailed."""
        split_namespace(namespace)
        found, unanswered = await self.topologies(namespace)
        for name, reason in unanswered.items():
            raise ConnectionFailed(f"broker {name}: {reason}; try again")
        return found.get(namespace, Topology())

    @reads("queues.list")
    async def page(
        self, page: PageRequest, tenant: str = "", namespace: str = ""
    ) -> Rows[QueueSummary]:
        """Return one page of the queues of the cluster, a tenant or a namespace."""
        QUEUE_COLUMNS.check(page)
        namespaces = await self.namespaces(tenant, namespace)
        figures, silent, unanswered = await self._figures(shared_prefix({*namespaces}))
        topologies, unread = await self._topologies.read(namespaces, {*silent})
        rows: list[_Row] = []
        for name, topology in topologies.items():
            shows = await self._broker.access.topic_filter(
                require_principal(), Resource.named(namespace=name)
            )
            for queue in filter(None, map(topology.active, [*topology.queues])):
                topic = queue_topic(name, queue).full
                if not queue.name.startswith(REPLY_PREFIX) and (shows is None or shows(topic)):
                    rows.append(_Row(name, queue.name, queue, figures.get(topic, _UNKNOWN)))
                    if len(rows) % QUEUES_PER_TURN == 0:
                        await yield_to_loop()
        found, info = QUEUE_COLUMNS.page_of(rows, page)
        return Rows(tuple(map(_summary, found)), replace(info, unanswered=unread | unanswered))

    async def _figures(self, prefix: str) -> tuple[dict[str, QueueFigures], Silent, dict[str, str]]:
        """Return the figures by topic, the silent brokers, and why any figures are missing."""
        unanswered = {}

        async def ask(broker: Owner, name: str) -> list[QueueFigures]:
            rows, is_complete = await broker.inspection.queue_figures(prefix)
            if not is_complete:
                unanswered[name] = STILL_LISTING
            return rows

        with acting_as(SYSTEM):
            reports, silent = await self._routing.at_every_broker(ask)
        rows = sorted((row for report in reports for row in report), key=attrgetter("loaded"))
        return {row.topic: row for row in rows}, silent, unanswered | reasons_of(silent)

    @reads("queues.list")
    async def unroutable(self, namespace: str = "") -> UnroutableList:
        """Return the sums over all brokers for one namespace, or for all, the newest first."""
        if namespace:
            await self.namespaces(namespace=namespace)
        reports, silent = await self._routing.at_every_broker(
            lambda broker, _name: broker.inspection.unroutable(namespace)
        )
        return UnroutableList(sum_of_unroutable(reports), reasons_of(silent))

    @reads("cluster.diagnose")
    async def as_queues(self, found: list[Finding], silent: Silent) -> list[Finding]:
        """Return the findings, with those of the subscriptions of queues said as queues."""
        topics = {one.topic for one in found if queue_rules.may_be_of_queue(one)}
        return [*queue_rules.as_queues(found, await self.of_topics(topics, silent))]

    @reads("cluster.diagnose")
    async def of_topics(self, names: set[str], silent: Silent) -> dict[str, tuple[str, Queue]]:
        """Return the namespace and the queue of those of these topics that are queues."""
        topics = {*map(TopicName.parse, names)}
        namespaces = {topic: f"{topic.tenant}/{topic.namespace}" for topic in topics}
        topologies, _ = await self._topologies.read({*namespaces.values()}, {*silent})
        return {
            topic.full: (namespace, queue)
            for topic, namespace in namespaces.items()
            if namespace in topologies and (queue := _queue_of(topologies[namespace], topic))
        }


def sum_of_unroutable(
    reports: Iterable[Iterable[UnroutableMessages]],
) -> tuple[UnroutableMessages, ...]:
    """Return one sum over all brokers for each exchange, the newest first."""
    sums: dict[tuple[str, str], UnroutableMessages] = {}
    for one in sorted((x for report in reports for x in report), key=lambda x: -x.last_time_ms):
        if (newer := sums.setdefault(key := (one.namespace, one.exchange), one)) is not one:
            keys = tuple(dict.fromkeys(newer.routing_keys + one.routing_keys))[:MAX_KEYS]
            parts = [each for each in (newer, one) if each.unmatched_keys]
            sums[key] = replace(
                newer,
                messages=newer.messages + one.messages,
                returned_messages=newer.returned_messages + one.returned_messages,
                routing_keys=keys,
                unmatched_keys=tuple(x for x in keys if any(x in y.unmatched_keys for y in parts)),
                is_expected=bool(parts) and all(each.is_expected for each in parts),
            )
    return tuple(sums.values())


def _queue_of(topology: Topology, topic: TopicName) -> Queue | None:
    namespace = f"{topic.tenant}/{topic.namespace}"
    is_shortened = "%%" in topic.local
    for name in topology.queues if is_shortened else [queue_name(topic)]:
        if (queue := topology.active(name)) and queue_topic(namespace, queue) == topic:
            return queue
    return None


def _summary(row: _Row) -> QueueSummary:
    info = queue_info(row.namespace, row.queue)
    values = {one.name: getattr(info, one.name) for one in fields(info)}
    values |= {name: getattr(row.figures, name) for name in _FIGURES}
    return QueueSummary(**values, namespace=row.namespace, known=row.figures is not _UNKNOWN)
