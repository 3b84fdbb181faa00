"""Reads the exchanges, queues and bindings of namespaces without loading their internal topics."""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from broker.features.queues import records
from broker.features.queues.routing.names import topology_topic
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Change
from broker.service.administration.limits import ALL_BROKERS_TIMEOUT_S
from broker.service.broker import Broker
from broker.service.monitoring.inventory import InventoryTopic
from magnetar.errors import MagnetarError, NotFound, TopicNotFound
from metadata.store import MetadataStore
from metadata.topics import TopicRecord, TopicRepository

READS_AT_ONCE: Final = 32


class FoundTopologies(NamedTuple):
    """The topologies of the namespaces that have one. They may change at each `await`."""

    by_namespace: dict[str, Topology]
    unanswered: dict[str, str]
    """By broker id, why a topology is missing."""


class Topologies:
    """Gets a loaded topology by a lease, and another from its ledger. It authorizes nothing."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._router = broker.exchanges.router
        self._topics = TopicRepository(store)

    async def read(
        self, namespaces: Iterable[str], silent: Collection[str] = ()
    ) -> FoundTopologies:
        """Return the topologies. A link to a `silent` broker might load its topic elsewhere."""
        found, remaining = FoundTopologies({}, {}), iter(namespaces)

        async def read_some() -> None:
            for namespace in remaining:
                await self._add(namespace, silent, found)

        await asyncio.gather(*(read_some() for _ in range(READS_AT_ONCE)))
        return found

    async def _add(self, namespace: str, silent: Collection[str], found: FoundTopologies) -> None:
        if (topology := self._router.leased_topology(namespace)) is not None:
            found.by_namespace[namespace] = topology
            return
        broker, name = self._broker, topology_topic(namespace).full
        asked: str = broker.settings.broker_id
        try:
            async with asyncio.timeout(ALL_BROKERS_TIMEOUT_S):
                record, _ = await self._topics.get(name)
                if record.owner is None or record.deleting:
                    return
                if record.unloaded or not broker.parts.ownership.registration_of(record.owner):
                    listed = InventoryTopic(name, unloaded=record.unloaded, owner=record.owner)
                    read = await broker.stored_states.summaries([listed], records.FORMAT, _topology)
                    topology = read.by_topic.get(name)
                elif (asked := record.owner.broker_id) not in silent:
                    topology = await self._router.topology(namespace)
        except NotFound, TopicNotFound:
            return
        except TimeoutError, MagnetarError:
            topology = None
        if topology is None:
            found.unanswered[asked] = f"it could not read the queues and exchanges of {namespace}"
        else:
            found.by_namespace[namespace] = topology


def _topology(_record: TopicRecord, stored: Sequence[records.QueueRecord]) -> Topology:
    topology = Topology()
    for one in stored:
        if isinstance(one, Change):
            topology.apply(one)
    return topology
