"""Reads the statistics of a namespace's replicated topics, here or at a peer, for a failover.

A peer returns a page of topics for each call.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from typing import Final

from broker.service.administration.limits import PAGE_ITEMS_MAX
from broker.service.administration.topics.routed import Topics
from broker.service.broker import Broker
from magnetar.admin.codec import fill, read
from magnetar.admin.topic_values import SubscriptionStats, TopicStats
from magnetar.admin.topics import Topics as RemoteTopics
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import TopicNotFound
from magnetar.topic import TopicName
from magnetar.wire import admin_pb2 as pb

MAX_CONCURRENT_TOPICS: Final = 64
PAGE_BYTES: Final = 256 << 10
"""A page ends with the topics that exceed this size. It needs two seconds at 1 Mbit/s."""


class FailoverStatistics:
    """`transport` returns the connection to a named peer cluster."""

    def __init__(
        self, broker: Broker, topics: Topics, transport: Callable[[str], Transport]
    ) -> None:
        self._peers = broker.peers
        self._resolver = broker.resolver
        self._topics = topics
        self._transport = transport

    async def fetch(self, cluster: str, namespace: str, target: str) -> list[TopicStats]:
        """Fetch from one cluster the statistics of the namespace's topics and partitions.

        Only topics that are replicated between `cluster` and `target` are included.
        """
        clusters = {cluster, target}
        if cluster == self._peers.own_name:
            return [
                stats
                async for names in _names(self._topics, namespace, page="")
                for stats in await self._of_topics(self._topics, names, clusters)
            ]
        return await self._in_pages(self._transport(cluster), namespace, clusters)

    async def respond(self, request: pb.FailoverStatsRequest, reply: pb.FailoverStatsReply) -> None:
        """Write one page of statistics to the reply for a peer."""
        clusters = {*request.clusters}
        async for names in _names(self._topics, request.namespace, request.page):
            if reply.ByteSize() > PAGE_BYTES:
                return
            for stats in await self._of_topics(self._topics, names, clusters):
                fill(reply.topics.add(), _reduced(stats))
            reply.other_topics.extend(
                [name for name in names if not await self._is_replicated(name, clusters)]
            )
            reply.next_page = names[-1]
        reply.next_page = ""

    async def _in_pages(
        self, transport: Transport, namespace: str, clusters: Collection[str]
    ) -> list[TopicStats]:
        """This cluster's policies decide which topics count, as the peer's may be outdated."""
        found: list[TopicStats] = []
        request = pb.FailoverStatsRequest(namespace=namespace, clusters=sorted(clusters))
        while True:
            reply = await invoke(transport, "GetFailoverStats", request, pb.FailoverStatsReply)
            found += [
                read(TopicStats, stats)
                for stats in reply.topics
                if await self._is_replicated(stats.topic, clusters)
            ]
            for names in _chunks(reply.other_topics):
                found += await self._of_topics(RemoteTopics(transport), names, clusters)
            if not reply.next_page:
                return found
            request.page = reply.next_page

    async def _of_topics(
        self, topics: Topics | RemoteTopics, names: Sequence[str], clusters: Collection[str]
    ) -> list[TopicStats]:
        async def of_topic(name: str) -> Sequence[TopicStats]:
            if not await self._is_replicated(name, clusters):
                return ()
            try:
                stats = await topics.stats(name)
            except TopicNotFound:
                return ()
            return stats.partitions or (stats,)

        return [stats for parts in await asyncio.gather(*map(of_topic, names)) for stats in parts]

    async def _is_replicated(self, topic: str, clusters: Collection[str]) -> bool:
        listed = (await self._resolver.resolve(TopicName.parse(topic))).clusters
        return len(listed) > 1 and {*clusters} <= {*listed}


async def _names(topics: Topics, namespace: str, page: str) -> AsyncIterator[Sequence[str]]:
    """Yield the persistent topics after the name `page`, in order and some at a time."""
    while True:
        listed = await topics.list(
            namespace, page_size=PAGE_ITEMS_MAX, page=page, include_internal=True
        )
        names = [one.name for one in listed.topics if TopicName.parse(one.name).persistent]
        for chunk in _chunks(names):
            yield chunk
        if not (page := listed.next_page):
            return


def _chunks(names: Sequence[str]) -> list[Sequence[str]]:
    starts = range(0, len(names), MAX_CONCURRENT_TOPICS)
    return [names[start : start + MAX_CONCURRENT_TOPICS] for start in starts]


def _reduced(stats: TopicStats) -> TopicStats:
    """Return the fields that a failover reads. The others grow with ledgers and clients."""
    return TopicStats(
        stats.topic,
        incoming=stats.incoming,
        subscriptions=tuple(
            SubscriptionStats(
                one.name,
                one.type,
                durable=one.durable,
                backlog_messages=one.backlog_messages,
                replicated=one.replicated,
            )
            for one in stats.subscriptions
        ),
        scheduled_messages=stats.scheduled_messages,
        replication=stats.replication,
        origins=stats.origins,
        standby=stats.standby,
        compaction=stats.compaction,
    )
