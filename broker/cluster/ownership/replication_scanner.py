"""Loads the replicated topics that have no owner.

Only a topic's owner sends its backlog and heartbeats to other clusters. Without this scanner, a
topic that no client opens would stop replicating. In a cluster without peers, the scanner does
nothing. It reads through the cache, so a scan asks the metadata store only for what has changed.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress

from broker.cluster.ownership.cached_topics import CachedTopics
from broker.cluster.ownership.ownership import Ownership
from broker.cluster.ownership.topic_scanner import Visit
from broker.topic.replication.replica import Site
from broker.topic.replication.routes import routes_of
from magnetar.concurrency.together import for_each
from magnetar.errors import MagnetarError, NotOwner
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from serverlib.background_work import BackgroundWork
from serverlib.in_turns import in_turns
from tenants.errors import NamespaceNotFound, PolicyError

_log = logging.getLogger(__name__)


class ReplicationScanner:
    """Scans all namespaces for replicated topics to load.

    The function `list_topics` returns the number of partitions of each topic in a namespace. The
    function `is_candidate` returns True for a topic if this broker is responsible for it and has
    not loaded it yet.
    """

    def __init__(
        self,
        cached: CachedTopics,
        ownership: Ownership,
        broker_id: str,
        site: Site,
        list_topics: Callable[[str, str], Awaitable[dict[str, int]]],
        is_candidate: Callable[[str], bool],
        open_topic: Visit,
        background: BackgroundWork,
    ) -> None:
        self._cached = cached
        self._ownership = ownership
        self._broker_id = broker_id
        self._site = site
        self._list_topics = list_topics
        self._is_candidate = is_candidate
        self._open_topic = open_topic
        self._background = background
        self._soon = asyncio.Event()

    def scan_soon(self) -> None:
        """Start a scan now, because brokers, peers or policies have changed."""
        self._soon.set()

    async def run(self) -> None:
        """Scan periodically until cancelled."""
        while True:
            self._soon.clear()
            if not self._site.peers.names:
                await self._soon.wait()
                continue
            try:
                await self.scan()
            except MagnetarError as error:
                _log.info("scanning for replicated topics was postponed: %s", error)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._site.limits.replication.scan_interval_s):
                    await self._soon.wait()

    async def scan(self) -> None:
        """Scan once. Raises MetadataError."""
        await self._cached.store.catch_up()
        waiting: list[TopicName] = []
        job = self._background.begin()
        async for tenant, namespace in self._cached.namespaces():
            await job.step()
            with suppress(NamespaceNotFound):
                topics = await self._maybe_replicated(tenant, namespace)
                async for name in in_turns(_partitions(topics)):
                    if self._is_candidate(name.full):
                        waiting.append(name)
        await for_each(self._visit, waiting, self._site.limits.replication.scan_concurrency)

    async def _maybe_replicated(self, tenant: str, namespace: str) -> dict[str, int]:
        """Return the number of partitions of each topic that may be replicated."""
        with suppress(PolicyError):  # a topic's own policies may resolve the conflict
            policies = await self._cached.inherited_policies(tenant, namespace)
            if not routes_of(policies, self._site.peers.own_name):
                names = await self._cached.with_own_policies(tenant, namespace)
                return {
                    name: summary.partitions
                    async for name in in_turns(names)
                    if (summary := await self._cached.summary(name)).exists
                }
        return await self._list_topics(tenant, namespace)

    async def _visit(self, name: TopicName) -> None:
        await yield_to_loop()
        try:
            if not routes_of(await self._cached.policies(name), self._site.peers.own_name):
                return
            owner = self._ownership.registration_of((await self._cached.summary(name.full)).owner)
            if owner is None or owner.broker_id == self._broker_id:
                await self._open_topic(name.full)
        except NotOwner:
            return
        except Exception as error:
            _log.info(
                "%s was not loaded for replication; trying again in the next scan: %s",
                name,
                error,
                exc_info=not isinstance(error, MagnetarError),
            )


def _partitions(topics: dict[str, int]) -> Iterator[TopicName]:
    for full, partitions in topics.items():
        name = TopicName.parse(full)
        yield from map(name.with_partition, range(partitions)) if partitions else [name]
