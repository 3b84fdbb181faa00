"""Where the lag of a group begins in one partition, if not at the copy of its committed offset.

That copy is cut to the end of the log, and a group that has not committed has none.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from broker.features.groups.records import LagStarted
from broker.topic.fetching import lookups
from broker.topic.on_done import done
from broker.topic.topic import Topic
from magnetar.runtime.clock import Clock


@dataclass(slots=True)
class _Watch:
    """A new member without a commit, whose client may still show where it begins."""

    client: str
    until_s: float
    is_guess: bool
    """Whether the group's lag begins at 0 only because no lookup was seen."""
    lowest: int | None


class LagStarts:
    def __init__(self, topic: Topic, clock: Clock) -> None:
        self._topic = topic
        self._clock = clock
        self.offsets: dict[str, int] = {}
        self._watched: dict[str, _Watch] = {}

    async def set(self, group: str, offset: int) -> None:
        """Return once the offset is durable."""
        self.offsets[group] = offset
        await done(partial(self._topic.write_state, LagStarted(group, offset)))

    async def assigned(self, group: str, client: str) -> None:
        """Count from where a member without a commit begins, if the group has no earlier start."""
        before = self._watched.get(group)
        is_guess = group not in self.offsets or (before is not None and before.is_guess)
        until_s = self._clock.monotonic_s() + lookups.KEPT_S
        watch = _Watch(client, until_s, is_guess, before.lowest if before else None)
        self._watched[group] = watch
        if (offset := self._start(group, watch)) != self.offsets.get(group):
            await self.set(group, offset)

    def _start(self, group: str, watch: _Watch) -> int:
        """Return the lowest offset at which the group may have begun.

        Only a lookup replaces the guess of 0, because a fetch may not be the member's first. A
        lower fetch corrects it, because the lookup may be that of another client with the same id.
        """
        start = self.offsets.get(group, 0)
        if (fetcher := self._topic.fetcher) is None:
            return start
        looked_up = fetcher.lookups.lowest(watch.client)
        seen = watch.lowest, looked_up, fetcher.fetches.lowest(watch.client)
        watch.lowest = min((one for one in seen if one is not None), default=None)
        if watch.lowest is None:
            return start
        if watch.is_guess and looked_up is not None:
            watch.is_guess = False
            return watch.lowest
        return min(start, watch.lowest)

    def maintain(self) -> None:
        for group, watch in [*self._watched.items()]:
            if (offset := self._start(group, watch)) != self.offsets[group]:
                self.offsets[group] = offset
                self._topic.write_state(LagStarted(group, offset), lambda _error: None)
            if self._clock.monotonic_s() >= watch.until_s:
                del self._watched[group]

    def forget(self, group: str) -> None:
        self.offsets.pop(group, None)
        self._watched.pop(group, None)

    def snapshot(self) -> Iterator[LagStarted]:
        yield from (LagStarted(*one) for one in self.offsets.items())
