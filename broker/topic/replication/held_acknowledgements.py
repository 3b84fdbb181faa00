"""Keeps the acknowledgement of a moved message from the peers until its copy is safe (G18).

A dead letter or a redriven message crosses on the link of its target topic, and the original's
acknowledgement on this topic's. If the acknowledgement came first, a peer would have neither.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass

from broker.topic.replication.replica import Replica
from broker.topic.state.replication_records import AcknowledgementsWithheld
from broker.topic.state.state_records import PlannedPart
from broker.topic.state.transaction_state import Ranges
from magnetar.admin.topic_values import TopicStats
from magnetar.dead_letter import REDRIVE
from magnetar.errors import MagnetarError, ResourceNotFound, TopicNotFound
from magnetar.links.backoff import Backoff
from magnetar.topic import TopicName

ReadStats = Callable[[str], Awaitable[TopicStats]]

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Goal:
    """Acknowledgements that are free once a peer has a topic up to these offsets, by partition."""

    records: list[AcknowledgementsWithheld]
    topic: str
    ends: dict[str, int] | None = None


def _is_at_peers(part: TopicStats, end: int) -> bool:
    """Return whether a peer has the messages below an offset, and no connected peer lacks them."""
    links = part.replication
    lacking = [link for link in links if link.backlog_messages and link.confirmed_offset < end]
    return len(lacking) < len(links) and not any(link.connected for link in lacking)


def _has_waiting_letters(part: TopicStats) -> bool:
    durable = [stats for stats in part.subscriptions if stats.durable]
    keepers = [stats for stats in durable if stats.name == REDRIVE] or durable
    return any(stats.backlog_messages for stats in keepers) if keepers else part.messages > 0


class HeldAcknowledgements:
    """The acknowledgements that wait for their copies. One task watches the target topics."""

    def __init__(
        self,
        replica: Replica,
        read_stats: ReadStats,
        has_link: Callable[[], bool],
        on_released: Callable[[], None],
    ) -> None:
        self._replica = replica
        self._withheld = replica.state.withheld
        self._read_stats = read_stats
        self._has_link = has_link
        self._on_released = on_released
        self._goals: dict[tuple[str, str], _Goal] = {}
        self._task: asyncio.Task[None] | None = None

    def add(self, name: str, target: str, parts: Iterable[PlannedPart]) -> None:
        """Withhold messages that `target` has stored. Call this before they are acknowledged."""
        ordinals = Ranges()
        for part in parts:
            ordinals.add_mask(part.first_ordinal, part.mask)
        for ranges in ordinals.in_parts():
            self._replica.record(AcknowledgementsWithheld(name, target, ranges))
        self.resume()

    def resume(self) -> None:
        if self._withheld and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(
                self._run(), name="held acknowledgements"
            )

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        limits = self._replica.limits
        backoff = Backoff(
            self._replica.site.random, limits.acknowledgement_delay_s, limits.retry_max_s
        )
        while self._withheld and self._replica.is_listed:
            await self._replica.clock.sleep(backoff.next_s())
            keys = self._withheld.keys()
            self._goals = {key: goal for key, goal in self._goals.items() if key in keys}
            for name, target in keys if self._has_link() else ():
                try:
                    if await self._release_if_safe(name, target):
                        backoff.reset()
                except MagnetarError as error:  # the acknowledgements stay pending in the lag
                    _log.debug("%s: cannot ask %s: %s", self._replica.topic.name, target, error)
        self._goals.clear()

    async def _release_if_safe(self, name: str, target: str) -> bool:
        key = name, target
        goal = self._goals.pop(key, None) or _Goal(self._withheld.records(name, target), target)
        parts = await self._parts(goal.topic)
        is_local = not any(part.replication for part in parts)
        if is_local and goal.topic == target and not self._is_redrive(name, target):
            if any(map(_has_waiting_letters, parts)):
                self._withheld.note_local(name, target, is_local=True)
                return False
            # The letters are done with. Those that were redriven are in this topic again.
            goal = _Goal(goal.records, TopicName.parse(self._replica.topic.name).base.full)
            parts, is_local = await self._parts(goal.topic), False
        self._withheld.note_local(name, target, is_local=False)
        ends = goal.ends = goal.ends or dict(_ends(parts))
        if not all(_is_at_peers(part, ends[part.topic]) for part in parts if part.topic in ends):
            self._goals[key] = goal
            return False
        for record in goal.records:
            self._replica.record(record.released())
        self._on_released()
        return True

    def _is_redrive(self, name: str, target: str) -> bool:
        subscription = self._replica.ledger.subscriptions.get(name)
        if subscription is None or not self._replica.topic.has_dead_letters:
            return False
        return (
            TopicName.parse(target).base != TopicName.parse(subscription.dead_lettering.target).base
        )

    async def _parts(self, topic: str) -> tuple[TopicStats, ...]:
        try:
            stats = await self._read_stats(topic)
        except TopicNotFound, ResourceNotFound:
            return ()
        return stats.partitions or (stats,)


def _ends(parts: Iterable[TopicStats]) -> Iterator[tuple[str, int]]:
    for part in parts:
        if part.replication:
            yield part.topic, part.replication[0].end_offset
