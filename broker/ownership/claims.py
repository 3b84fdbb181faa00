"""Releases topics whose records name this broker although it has not loaded them.

Such a topic failed here, or did not load or close. Lookups send its clients to this broker for as
long as the record names it, so a draining broker must release it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.ownership.schedule_rounds import ScheduleRounds
from broker.ownership.topic_registry import TopicRegistry
from broker.ownership.topic_rounds import TopicRounds
from magnetar.concurrency.together import all_done
from magnetar.errors import BadVersion, InvalidArgument, NotFound
from metadata.brokers import BrokerRegistration
from metadata.topics import TopicRepository

ABANDONED: Final = "abandoned"
"""An incarnation that never lives, so other brokers resume the topic's work as after a crash."""
RELEASED_AT_ONCE: Final = 64


class Claims:
    def __init__(
        self, me: Callable[[], BrokerRegistration], topics: TopicRepository,
        registry: TopicRegistry, rounds: TopicRounds, schedule_rounds: ScheduleRounds,
    ) -> None:
        self._me = me
        self._topics = topics
        self._registry = registry
        self._rounds = rounds
        self._schedule_rounds = schedule_rounds

    @property
    def count(self) -> int:
        """The number of records that may name this broker."""
        return len(self._rounds.taken)

    async def release_unloaded(self) -> None:
        """Raises MetadataError, NotServing."""

        async def release(name: str) -> None:
            await self._release(name, self._is_unused)

        names = sorted(filter(self._is_unused, self._rounds.taken))
        for start in range(0, len(names), RELEASED_AT_ONCE):
            await all_done(map(release, names[start:start + RELEASED_AT_ONCE]))

    async def release_before_load(self, name: str) -> bool:
        """Return whether an earlier load had left the record naming this broker. Clients that retry
        can keep a topic loading all the time, so `release_unloaded` may never reach it."""
        return self._rounds.has_taken(name) and await self._release(name, lambda _name: True)

    def _is_unused(self, name: str) -> bool:
        return self._registry.get(name) is None and not self._registry.is_busy_with(name)

    async def _release(self, name: str, may_release: Callable[[str], bool]) -> bool:
        me, released = self._me(), False
        try:
            with suppress(NotFound, InvalidArgument):  # deleted, or the name is partitioned now
                record, version = await self._topics.get(name)
                owner = record.owner
                if owner and owner.incarnation == me.incarnation and may_release(name):
                    abandoned = replace(owner, incarnation=ABANDONED)
                    await self._topics.update(replace(record, owner=abandoned), version)
                    released = True
        except BadVersion:
            return False
        if may_release(name):
            self._rounds.taken.discard(name)
            self._schedule_rounds.released(name)
        return released
