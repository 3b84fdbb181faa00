"""Finds the messages that retention keeps because their timestamps were in the future."""

from contextlib import suppress

from broker.topic.log.holes import LOST
from broker.topic.log.topic_log import TopicLog
from ledger.offload.waiting import StoreUnavailable
from magnetar.runtime.clock import yield_to_loop
from metadata.topics import LedgerInfo

READ_ENTRIES, READ_BYTES = 2_000, 1 << 20


class FutureTimestamps:
    """Searches one topic's expired ledgers. The index of timestamps skips most of their entries."""

    __slots__ = ("_ledger_id", "_log", "_rules", "_until_ms", "found_ms")

    def __init__(self, log: TopicLog) -> None:
        self._log = log
        self._ledger_id, self._until_ms = -1, 0
        self._rules = (0, 0)
        """The limit and the start offset with which that ledger was found."""
        self.found_ms = 0
        """The time from which the retention of the message that was last found counts."""

    async def first_after(self, last: LedgerInfo, until_ms: int, max_ahead_ms: int) -> int | None:
        """Return the id of the first ledger up to `last` that has a message after `until_ms`."""
        log, offsets = self._log, self._log.offsets
        if (rules := (max_ahead_ms, offsets.start)) != self._rules:
            self._rules, self._ledger_id, self.found_ms = rules, -1, 0
        if not offsets.is_indexed or offsets.latest_ms <= until_ms:
            return None
        is_stored = self._ledger_id >= log.managed.first_position.ledger_id
        if is_stored and self.found_ms > until_ms and self._until_ms <= until_ms:
            return self._ledger_id
        try:
            return await self._search(last, until_ms, rules)
        except StoreUnavailable:  # keep each ledger that can have such a message
            ledgers = (one for one in log.managed.record.ledgers if one.ledger_id <= last.ledger_id)
            for info in ledgers:
                if (info.last_append_ms or info.closed_ms) + max_ahead_ms > until_ms:
                    return info.ledger_id
            return None

    async def _search(self, last: LedgerInfo, until_ms: int, rules: tuple[int, int]) -> int | None:
        log, offsets = self._log, self._log.offsets
        with suppress(*LOST):  # lost entries must not stop retention
            after = await log.before_ordinal(max(offsets.search_from(until_ms + 1), offsets.start))
            while entries := await log.read(after, READ_ENTRIES, READ_BYTES):
                for entry in entries:
                    if entry.ledger_id > last.ledger_id:
                        return None
                    if (time_ms := entry.retained_from_ms(*rules)) > until_ms:
                        self._ledger_id, self._until_ms = entry.ledger_id, until_ms
                        self._rules, self.found_ms = rules, time_ms
                        return entry.ledger_id
                after = entries[-1].position
                await yield_to_loop()
        return None
