"""A topic's log as the consumers of one subscription read it."""

from contextlib import nullcontext

from broker.topic.log.chunk_positions import last_complete
from broker.topic.log.compacted_log import CompactedLog, ReadableLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from ledger.offload.waiting import StoreUnavailable, short_wait
from ledger.position import Position


class ConsumedLog:
    """The whole or the compacted log, whichever the current or last consumers have chosen."""

    def __init__(self, log: TopicLog) -> None:
        self._log = log
        self.readable: ReadableLog = log
        self.is_compacted = False

    def choose(self, *, compacted: bool) -> None:
        self.readable = CompactedLog(self._log) if compacted else self._log
        self.is_compacted = compacted

    def begin_at(self, floor: int) -> None:
        """Tell a compacted log that its consumers start anew at the offset `floor`."""
        if isinstance(self.readable, CompactedLog):
            self.readable.begin_at(floor)

    @property
    def has_erased(self) -> bool:
        return self._log.managed.record.compaction.erased_below > 0

    async def start_for(self, floor: int) -> Position:
        """Return where dispatch starts. If the object store is slow, dispatch waits for it."""
        with short_wait():
            return await self.readable.before_ordinal(floor, exact=False)

    async def last_entry(self, *, has_backlog: bool) -> StoredEntry | None:
        """Return the newest entry that ends a message, or None if the topic has none.

        Without a backlog, this needs no object store, and the entry may then have no body.
        """
        summary = None if has_backlog else self._log.last_summary()
        try:
            with nullcontext() if summary is None else short_wait():
                last = await self.readable.last_entry()
                return await last_complete(last, self.readable, self._log.recipients.addressed)
        except StoreUnavailable:
            if summary is None:
                raise
            return summary
