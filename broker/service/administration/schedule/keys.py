"""Asks all partitions of a topic about schedule keys, including those that drain (N4)."""

from collections.abc import Callable, Mapping

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.api.schedule_keys import ONLY_FIND, Newest
from broker.service.administration.routing import Owner, Routing
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.schedule_key import checked_schedule_key
from magnetar.topic import TopicName


class RoutedKeys:
    """Its callers are authorized. An unreachable partition is an error."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing

    async def find(self, topic: TopicName, key: str) -> list[Newest]:
        """Return the last message of a key in each partition that has one, the newest first."""
        versions = {checked_schedule_key(key): ONLY_FIND}
        before = None
        while True:
            answers = await self._step(topic, lambda _partition: versions)
            found = [answer[key] for answer in reversed(answers) if key in answer]
            found.sort(key=lambda one: one.version, reverse=True)
            is_cancelled = bool(found) and found[0].state is ScheduleOutcome.CANCELLED
            if not is_cancelled or len(answers) == 1 or found[0] == before:
                return found
            before = found[0]  # its replacement may be in a partition that answered earlier

    async def cancel_older(self, partition: str, versions: Mapping[str, int]) -> dict[str, int]:
        """See `CancelOlder`. Of equal versions, the one in the higher partition is the newer."""
        name = TopicName.parse(partition)
        with_equal = {key: version + 1 for key, version in versions.items()}

        def below(other: int) -> Mapping[str, int]:
            if other == name.partition:
                return {}
            return with_equal if other < name.partition else versions

        newer: dict[str, int] = {}
        for answer in await self._step(name, below):
            for key, one in answer.items():
                newer[key] = max(newer.get(key, 0), one.version)
        return newer

    async def _step(
        self, topic: TopicName, below: Callable[[int], Mapping[str, int]]
    ) -> list[Mapping[str, Newest]]:
        async def step(owner: Owner, full: str) -> Mapping[str, Newest]:
            versions = below(TopicName.parse(full).partition)
            return await owner.schedule_keys.cancel_below(full, versions) if versions else {}

        with acting_as(SYSTEM):
            return await self._routing.at_used_partitions(topic.base.full, step, lambda _: {})
