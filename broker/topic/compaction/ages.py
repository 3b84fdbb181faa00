"""Finds the ages that make compaction due, and the expiry of compacted messages."""

import math
from typing import Final, NamedTuple

from broker.topic.log.compacted_log import last_entry_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from tenants.policies import TopicPolicies

EXPIRY_STEPS: Final = 10
"""Compacted messages may exceed their retention by a tenth, because each expiry rewrites them."""


def expiry_ms(policies: TopicPolicies) -> float:
    """Return the age of the oldest compacted message at which the expired ones are removed."""
    if (retention_ms := policies.retention_ms) == math.inf:
        return math.inf
    return retention_ms + min(retention_ms // EXPIRY_STEPS, policies.max_ledger_age_ms)


class Oldest(NamedTuple):
    """The end ordinal and the append time of the oldest compacted entry."""

    end_ordinal: int
    append_time_ms: int

    @classmethod
    def of(cls, entry: StoredEntry) -> Oldest:
        return cls(entry.end_ordinal, entry.append_time_ms)


class Ages:
    """Reads and caches the times of the oldest uncompacted and the oldest compacted entry."""

    __slots__ = ("_compacted", "_log", "_uncompacted")

    def __init__(self, log: TopicLog) -> None:
        self._log = log
        self._uncompacted: tuple[object, int] = (None, 0)
        self._compacted: tuple[object, Oldest] = (None, Oldest(0, 0))

    def _log_state(self) -> object:
        record = self._log.managed.record
        return record.compaction.run, record.trimmed_ledgers

    async def uncompacted_ms(self) -> int:
        """Return the append time of the oldest uncompacted message, or 0 if there is none."""
        if self._uncompacted[0] != (state := self._log_state()):
            entry = await self._log.next_stored(last_entry_of(self._log.compacted_run))
            if entry is None:
                return 0
            self._uncompacted = state, entry.append_time_ms
        return self._uncompacted[1]

    async def compacted(self) -> Oldest | None:
        """Return the oldest compacted entry, or None if there is none."""
        if (run := self._log.compacted_run) is None:
            return None
        if self._compacted[0] != run:
            if not (entries := await self._log.compacted_blocks.from_first(lambda _entry: False)):
                return None
            self._compacted = run, Oldest.of(entries[0])
        return self._compacted[1]

    def last_read(self) -> tuple[int, int]:
        """Return both append times without I/O. A time is 0 if it is not known."""
        (state, uncompacted_ms), (run, oldest) = self._uncompacted, self._compacted
        return (
            uncompacted_ms if state == self._log_state() else 0,
            oldest.append_time_ms if run == self._log.compacted_run else 0,
        )
