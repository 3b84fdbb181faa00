"""Where the lag of a group begins in one partition, if not at the copy of its committed offset.

That copy is cut to the end of the log, and a group that has not committed has none.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from broker.features.groups.records import LagStarted
from broker.topic.fetching import lookups
from broker.topic.on_done import done
from broker.topic.topic import Topic
from magnetar.runtime.clock import Clock
from metadata.levels import LAG_STARTS


class LagStarts:
    def __init__(self, topic: Topic, clock: Clock) -> None:
        self._topic = topic
        self._clock = clock
        self.offsets: dict[str, int] = {}
        self._awaited: dict[str, tuple[str, float]] = {}
        """The groups whose member may still look up its first offset: its client, and how long."""

    async def set(self, group: str, offset: int) -> None:
        """Return once the offset is durable, if the cluster's level allows storing it."""
        self.offsets[group] = offset
        if self._topic.level() >= LAG_STARTS:
            await done(partial(self._topic.write_state, LagStarted(group, offset)))

    async def assigned(self, group: str, client: str) -> None:
        """Begin at the offset that a member without a commit has looked up, or else at 0."""
        if group not in self.offsets:
            if (offset := self._looked_up(client)) is None:
                self._awaited[group] = client, self._clock.monotonic_s() + lookups.KEPT_S
            await self.set(group, offset or 0)

    def _looked_up(self, client: str) -> int | None:
        fetcher = self._topic.fetcher
        return None if fetcher is None else fetcher.lookups.lowest(client)

    def maintain(self) -> None:
        for group, (client, until_s) in [*self._awaited.items()]:
            if offset := self._looked_up(client):
                self.offsets[group] = offset
                self._topic.write_state(LagStarted(group, offset), lambda _error: None)
            if offset is not None or self._clock.monotonic_s() >= until_s:
                del self._awaited[group]

    def forget(self, group: str) -> None:
        self.offsets.pop(group, None)
        self._awaited.pop(group, None)

    def snapshot(self) -> Iterator[LagStarted]:
        if self.offsets and self._topic.level() >= LAG_STARTS:
            yield from (LagStarted(*one) for one in self.offsets.items())
