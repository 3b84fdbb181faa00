"""Loads the replicated topics that have no owner.

Only a topic's owner sends its backlog and heartbeats to other clusters. Without this scanner, a
topic that no client opens would stop replicating. In a cluster without peers, the scanner does
nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress

from broker.cluster.ownership.topic_scanner import Visit
from broker.topic.replication.replica import Site
from broker.topic.replication.routes import routes_of
from magnetar.errors import MagnetarError, NotOwner
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, TenantRepository
from tenants.resolver import PolicyResolver

_log = logging.getLogger(__name__)


class ReplicationScanner:
    """Scans all namespaces for replicated topics to load.

    The function `list_topics` returns the number of partitions of each topic in a namespace. The
    function `is_candidate` returns True for a topic if this broker is responsible for it and has
    not loaded it yet.
    """

    def __init__(
        self,
        store: MetadataStore,
        resolver: PolicyResolver,
        site: Site,
        list_topics: Callable[[str, str], Awaitable[dict[str, int]]],
        is_candidate: Callable[[str], bool],
        open_topic: Visit,
    ) -> None:
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)
        self._resolver = resolver
        self._site = site
        self._list_topics = list_topics
        self._is_candidate = is_candidate
        self._open_topic = open_topic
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
                await self._scan()
            except MagnetarError as error:
                _log.info("scanning for replicated topics was postponed: %s", error)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._site.limits.replication.scan_interval_s):
                    await self._soon.wait()

    async def _scan(self) -> None:
        waiting = iter([name async for name in self._topics() if self._is_candidate(name.full)])

        async def work() -> None:
            for name in waiting:
                await self._visit(name)

        async with asyncio.TaskGroup() as group:
            for _ in range(self._site.limits.replication.scan_concurrency):
                group.create_task(work())

    async def _topics(self) -> AsyncIterator[TopicName]:
        for tenant in await self._tenants.list():
            for namespace in await self._namespaces.list(tenant):
                for full, partitions in (await self._list_topics(tenant, namespace)).items():
                    name = TopicName.parse(full)
                    for one in [*map(name.with_partition, range(partitions))] or [name]:
                        yield one

    async def _visit(self, name: TopicName) -> None:
        try:
            if routes_of(await self._resolver.resolve(name), self._site.peers.own_name):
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
