"""Finds, after a forced failover, the running cluster that has most messages of a lost one."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from magnetar.admin.topic_values import TopicStats
from magnetar.admin.topics import Topics
from magnetar.admin.transport import Transport
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError

ANSWER_TIMEOUT_S: Final = 3.0
STATISTICS_TIMEOUT_S: Final = 10.0


class OriginComparison:
    """Compares the clusters of a namespace. `statistics` returns those of a cluster's topics."""

    def __init__(
        self,
        namespace: str,
        own_name: str,
        transport: Callable[[str], Transport],
        statistics: Callable[[str], Awaitable[Sequence[TopicStats]]],
    ) -> None:
        self._namespace = namespace
        self._own_name = own_name
        self._transport = transport
        self._statistics = statistics
        self._running: set[str] = set()
        self._topics: dict[str, Sequence[TopicStats]] = {}

    async def warnings(
        self, sources: Sequence[str], target: str, at_target: Sequence[TopicStats]
    ) -> list[str]:
        """Describe who has most of each cluster that does not answer, and how the others get it.

        `sources` are the other clusters in the order of the ring, starting after `target`.
        """
        if len(sources) < 2:
            return []
        await all_done(map(self._ask, sources))
        running = [one for one in sources if one in self._running]
        lost = [one for one in sources if one not in self._running]
        if not (running and lost):
            return []
        topics = {target: at_target, **dict(sorted(self._topics.items()))}
        unknown = [one for one in running if one not in topics]
        found = [
            f"{one} does not answer; "
            + (
                f"{_and(unknown)} may have more of its messages than {target}"
                if unknown
                else f"of the running clusters, {_most_complete(one, topics)} has most of its"
                " messages"
            )
            for one in lost
        ]
        remaining = [*running, target]
        found.append(
            f"to let {_and(remaining)} exchange the messages of {_and(lost)} now, run `magnetar"
            f" admin policies set replication_clusters={','.join(remaining)} --namespace"
            f" {self._namespace}`"
        )
        return found

    async def _ask(self, cluster: str) -> None:
        try:
            if cluster != self._own_name:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    await Topics(self._transport(cluster)).list(self._namespace, page_size=1)
            self._running.add(cluster)
            async with asyncio.timeout(STATISTICS_TIMEOUT_S):
                self._topics[cluster] = await self._statistics(cluster)
        except MagnetarError, TimeoutError:
            return  # the target is active already, so the failover must not fail


def _most_complete(origin: str, topics: Mapping[str, Sequence[TopicStats]]) -> str:
    """Return the cluster whose topics are complete for longest, or the first of several."""
    return max(
        topics,
        key=lambda cluster: sum(
            one.complete_until_ms
            for topic in topics[cluster]
            for one in topic.origins
            if one.cluster == origin
        ),
    )


def _and(names: Sequence[str]) -> str:
    return " and ".join(names)
