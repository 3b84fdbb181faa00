"""A topic's log as a consumer with `read_compacted` sees it: the compacted run, then the rest."""

from broker.api.requests import InitialPosition, MessagePosition
from broker.topic.log.compacted_blocks import Earlier
from broker.topic.log.compacted_entry import CompactedEntry
from broker.topic.log.holes import Hole
from broker.topic.log.run import Stretch
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from ledger.position import BEFORE_FIRST, Position
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.ids import EntryId, LedgerId
from metadata.compaction import CompactedRun
from metadata.gaps import Gaps


def last_entry_of(run: CompactedRun | None) -> Position:
    """Return the position of the last log entry that a run covers."""
    if run is None:
        return BEFORE_FIRST
    return Position(LedgerId(run.last_entry[0]), EntryId(run.last_entry[1]))


def _before(entry: StoredEntry) -> Position:
    return Position(LedgerId(entry.ledger_id), EntryId(entry.entry_id - 1))


class CompactedLog:
    """Has the reading methods of `TopicLog`, with the same meaning, for one subscription."""

    def __init__(self, log: TopicLog) -> None:
        self._log = log
        self._tombstones_from = 0
        self.transactions = log.transactions
        self.stable = log.stable
        self.memory = log.memory
        self.tenant = log.tenant

    def begin_at(self, floor: int) -> None:
        """Note that the consumer starts anew at this ordinal.

        From the beginning, it gets no value that a compacted tombstone deletes, and so it does not
        get these tombstones either (C4).
        """
        run = self._log.compacted_run
        self._tombstones_from = run.horizon if run is not None and floor <= run.start else 0

    @property
    def _last_compacted(self) -> Position:
        return last_entry_of(self._log.compacted_run)

    @property
    def end_ordinal(self) -> int:
        return self._log.end_ordinal

    @property
    def gaps(self) -> Gaps:
        return self._log.gaps

    @property
    def last_position(self) -> Position:
        return max(self._log.last_position, self._last_compacted)

    def cached(self, ledger_id: int, entry_id: int) -> StoredEntry | None:
        run = self._log.compacted_run
        if run is not None and (ledger_id, entry_id) <= run.last_entry:
            return None
        return self._log.cached(ledger_id, entry_id)

    def cached_from(self, ledger_id: int, entry_id: int) -> Stretch | None:
        if self.cached(ledger_id, entry_id) is None:
            return None
        return self._log.cached_from(ledger_id, entry_id)

    async def _from_first(self, earlier: Earlier) -> list[CompactedEntry]:
        if self._log.compacted_run is None:
            return []
        return await self._log.compacted_blocks.from_first(earlier)

    async def read(self, after: Position, max_entries: int, max_bytes: int) -> list[StoredEntry]:
        while True:
            if after < self._last_compacted and (
                kept := await self._from_first(lambda entry: entry.position <= after)
            ):
                return [
                    one.without(one.tombstones)
                    if one.first_ordinal < self._tombstones_from
                    else one
                    for one in kept
                ]
            found = await self._log.read(after, max_entries, max_bytes)
            # If compaction has passed these entries meanwhile, retention may have deleted some.
            if self._log.compacted_run is None or after >= self._last_compacted:
                return found

    async def hole_after(self, position: Position, error: MagnetarError) -> Hole:
        return await self._log.hole_after(position, error)

    async def next_readable(self, after: Position) -> StoredEntry | None:
        if after < self._last_compacted:
            return next(iter(await self.read(after, 1, 1)), None)
        return await self._log.next_readable(after)

    async def ordinal_after(self, position: Position) -> int:
        following = await self.next_readable(position)
        if isinstance(following, CompactedEntry):
            return following.since
        return self.end_ordinal if following is None else following.first_ordinal

    async def before_ordinal(self, ordinal: int, *, exact: bool = True) -> Position:
        while True:
            run = self._log.compacted_run
            if run is not None and ordinal < run.horizon:
                if kept := await self._from_first(lambda entry: entry.end_ordinal <= ordinal):
                    return _before(kept[0])
                continue  # the topic was truncated
            after = await self._log.before_ordinal(ordinal, exact=exact)
            if run == self._log.compacted_run:
                return max(after, last_entry_of(run))

    async def compacted_entry(self, position: MessagePosition) -> StoredEntry | None:
        """Return the run's entry at this position, or None if nothing of it was kept.

        Raises InvalidArgument if the id is from before a restore.
        """
        wanted = (position.ledger_id, position.entry_id)
        kept = await self._from_first(lambda entry: (entry.ledger_id, entry.entry_id) < wanted)
        if not kept or (kept[0].ledger_id, kept[0].entry_id) != wanted:
            return None
        if position.append_time_ms not in (0, kept[0].append_time_ms):
            raise InvalidArgument(
                f"message {position.ledger_id}:{position.entry_id} was received before the cluster"
                " was restored, and its id now belongs to another message; do not use it"
            )
        return kept[0]

    async def last_entry(self) -> StoredEntry | None:
        """Return the last entry of which this consumer gets a message, or None."""
        while True:
            run = self._log.compacted_run
            if run is None or self._log.visible_end > run.horizon:
                found = await self._log.last_entry()
            else:
                found = await self._at(run.last_entry)
                if found is None or not found.present or self._tombstones_from >= run.horizon:
                    found = await self._at(run.last_value) if run.last_value else None
            if run == self._log.compacted_run:
                return found

    async def _at(self, ids: tuple[int, ...]) -> StoredEntry | None:
        return await self.next_readable(Position(LedgerId(ids[0]), EntryId(ids[1] - 1)))

    async def locate(
        self,
        position: MessagePosition | None,
        initial: InitialPosition,
        publish_time_ms: int,
        *,
        inclusive: bool = True,
    ) -> tuple[Position, int]:
        while True:
            run = self._log.compacted_run
            floor = await self._floor_in(run, position, initial, publish_time_ms, inclusive)
            if floor is None:
                _, floor = await self._log.locate(
                    position, initial, publish_time_ms, inclusive=inclusive
                )
            if run == self._log.compacted_run:
                return await self.before_ordinal(floor), floor

    async def _floor_in(
        self,
        run: CompactedRun | None,
        position: MessagePosition | None,
        initial: InitialPosition,
        time_ms: int,
        inclusive: bool,
    ) -> int | None:
        """Return the ordinal at which to start, or None if the log alone determines it."""
        if run is None:
            return None
        if position is not None:
            if not self._log.was_trimmed(position.ledger_id):
                return None
            if (entry := await self.compacted_entry(position)) is not None:
                if position.or_next:
                    return entry.first_ordinal + min(max(position.batch_index, 0), entry.count - 1)
                return entry.first_ordinal + position.start_index(entry.count, inclusive)
            wanted = (position.ledger_id, position.entry_id)
            kept = await self._from_first(lambda one: (one.ledger_id, one.entry_id) < wanted)
        elif time_ms > 0:
            kept = await self._from_first(lambda one: one.append_time_ms < time_ms)
        else:
            return run.start if initial is InitialPosition.EARLIEST else None
        return kept[0].since if kept else None


ReadableLog = TopicLog | CompactedLog
