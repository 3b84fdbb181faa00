"""Finds the topics behind `%DLQ%GROUP`, which stands for all dead-letter topics of a group.

They are the namespace's topics `TOPIC-GROUP-dead`, and a topic that has the name itself.
"""

from collections.abc import Container
from dataclasses import dataclass
from typing import Final

from cachetools import FIFOCache

from broker.access.rules import Resource
from broker.api.requests import SYSTEM
from broker.protocols.handler import HandlerContext
from broker.service.administration import operations as ops
from broker.service.group_requests import DEAD_LETTER_PREFIX
from magnetar.dead_letter import DEAD_SUFFIX, default_dead_letter_topic
from magnetar.errors import TopicNotFound
from magnetar.topic import MAX_NAME_BYTES, TopicName

REFRESH_S: Final = 2.0
MAX_CACHED: Final = 1_000


def is_dead_letter_queue(topic: TopicName) -> bool:
    return topic.local.startswith(DEAD_LETTER_PREFIX)


@dataclass(slots=True)
class _Listed:
    time_s: float
    topics: list[str]


class DeadLetterQueues:
    """Lists the topics of each `%DLQ%GROUP`, at most every `REFRESH_S`."""

    def __init__(self, context: HandlerContext) -> None:
        self._context = context
        self._broker = context.broker
        self._listed = FIFOCache[TopicName, _Listed](MAX_CACHED)

    async def topics_of(self, queue: TopicName) -> list[str]:
        """Return the full names. Each call begins with another one, so that they take turns."""
        now_s, listed = self._broker.clock.monotonic_s(), self._listed.get(queue)
        if listed is None or now_s - listed.time_s >= REFRESH_S:
            found = await self.list_now(queue)
            turns = {name: at for at, name in enumerate(listed.topics if listed else ())}
            found.sort(key=lambda name: turns.get(name, -1))
            listed = self._listed[queue] = _Listed(now_s, found)
        topics = listed.topics
        listed.topics = topics[1:] + topics[:1]
        return topics

    async def list_now(self, queue: TopicName) -> list[str]:
        """Return the current full names."""
        group = queue.local.removeprefix(DEAD_LETTER_PREFIX)
        names = await self._broker.catalog.cached_partitions(queue.tenant, queue.namespace)
        suffix, found = f"-{group}{DEAD_SUFFIX}", {queue.full}
        for name in names:
            if name.endswith(suffix) and await self._is_of(group, name.removesuffix(suffix), names):
                found.add(name)
            elif len(f"{name}{suffix}".encode()) > MAX_NAME_BYTES or " " in group:
                found.add(default_dead_letter_topic(name, group))  # it may end with a hash
        return sorted(found & names.keys())

    async def _is_of(self, group: str, source: str, names: Container[str]) -> bool:
        """Tell the group `b` of the topic `t-a` from the group `a-b` of the topic `t`."""
        both = f"{source}-{group}"
        dashes = (at for at, one in enumerate(both) if one == "-" and at != len(source))
        others = [(both[:at], both[at + 1 :]) for at in dashes if both[:at] in names]
        if not others or await self._has_subscription(source, group):
            return True
        return source in names and not any([await self._has_subscription(*one) for one in others])

    async def _has_subscription(self, topic: str, name: str) -> bool:
        request, resource = self._context.administration.request, Resource.named(topic=topic)
        try:
            async with request(SYSTEM, ops.Subscriptions.list, resource, audit=None) as api:
                return name in await api.subscriptions.list(topic)
        except TopicNotFound:
            return False
