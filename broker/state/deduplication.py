"""Recognises batches that were already stored.

A source is a producer name. Its batches arrive in order, so the last sequence id tells new from
old. Its latest batches are also remembered with their positions, to answer a resend with the
original message id, and to tell a resend from an overlap.

A topic has separate maps for its log and its schedule, because order holds only within one chain of
ledgers. The log's map also tracks producer epochs and idle times.

Changes are written to the state ledger (`take_changes`). A new owner reads them back and replays
the log's tail (`replay`) before anything is published.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from broker.state.state_records import SourceProgress, StoredBatch
from ledger.position import Position
from magnetar.errors import InvalidArgument, ProducerFenced, SequenceOverlap

CERTAIN_BATCHES = 1_024
"""If fewer batches than this are restored for a source, its history is complete."""
AUTOMATIC_PREFIX = "~"
"""Reserved for producer names that brokers generate."""


class BatchInFlight:
    """A batch that is being written. The callbacks in `waiting` get its position."""

    __slots__ = ("count", "first", "last", "waiting")

    def __init__(self, first: int, last: int, count: int = 0) -> None:
        self.count = count
        self.first = first
        self.last = last
        self.waiting: list[Callable[[Position], None]] = []


class Source:
    """The deduplication state of one producer name."""

    __slots__ = (
        "automatic",
        "changed",
        "confirmed",
        "epoch",
        "history_truncated",
        "idle_since_ms",
        "in_flight",
        "last_pushed",
        "last_stored",
        "name",
        "partitions",
    )

    def __init__(self, name: str, automatic: bool) -> None:
        self.name = name
        self.automatic = automatic
        self.epoch = 0
        self.last_pushed = -1
        self.last_stored = -1
        self.in_flight: deque[BatchInFlight] = deque()
        self.confirmed: deque[StoredBatch] = deque()
        self.changed: list[StoredBatch] = []
        self.idle_since_ms = 0
        self.history_truncated = False
        """Whether batches older than those in `confirmed` were forgotten."""
        self.partitions = 0
        """The partitions that the topic had when a producer first opened this name here; 0 if it
        did not say."""

    def check(
        self, first: int, last: int, ids: Iterable[int] | None = None
    ) -> BatchInFlight | StoredBatch | None:
        """Return None for a new batch, or the earlier batch that covers it.

        The entry id is -1 if the position is no longer known. Pass `ids` if the sequence ids have
        gaps. Raises SequenceOverlap if only the first part is stored, and InvalidArgument if later
        batches are stored but this one was rejected.
        """
        pushed = self.last_pushed
        if first > pushed:
            return None
        if last > pushed:
            self._expect_all(range(first, pushed + 1) if ids is None else ids)
            raise SequenceOverlap(pushed)
        for pending in self.in_flight:
            if pending.first <= first and last <= pending.last:
                return pending
        for stored in reversed(self.confirmed):
            if stored.first_sequence_id <= first and last <= stored.last_sequence_id:
                return stored
        self._expect_all(range(first, last + 1) if ids is None else ids)
        if self.in_flight and last >= self.in_flight[0].first:
            # Batched differently than before, and partly in flight: the receipt must wait until the
            # last part is stored.
            return next(pending for pending in self.in_flight if last <= pending.last)
        return StoredBatch(first, last, 0, -1)

    def _expect_all(self, ids: Iterable[int]) -> None:
        """Raise InvalidArgument if an id up to `last_pushed` is in no known batch."""
        ranges = sorted(
            [
                *((one.first_sequence_id, one.last_sequence_id) for one in self.confirmed),
                *((one.first, one.last) for one in self.in_flight),
            ]
        )
        at = 0
        for number in ids:
            if number > self.last_pushed or not ranges:
                return
            if number < ranges[0][0] and self.history_truncated:
                continue
            while at < len(ranges) and ranges[at][1] < number:
                at += 1
            if at == len(ranges) or number < ranges[at][0]:
                raise InvalidArgument(
                    f"sequence id {number} of {self.name!r} is not stored, while later ones are: it"
                    " was refused when it came first; send it under a new one"
                )

    def push(self, first: int, last: int, count: int = 0) -> BatchInFlight:
        """Record that a new batch is being written."""
        self.last_pushed = last
        pending = BatchInFlight(first, last, count)
        self.in_flight.append(pending)
        return pending

    def overlapping(self, first: int, last: int) -> list[StoredBatch]:
        """The remembered batches with ids in this range, oldest first."""
        found = []
        for stored in reversed(self.confirmed):
            if stored.last_sequence_id < first:
                break
            if stored.first_sequence_id <= last:
                found.append(stored)
        return found[::-1]

    def store(
        self, first: int, last: int, ledger_id: int, entry_id: int, keep: int, count: int = 0
    ) -> None:
        """Remember the position of a batch that was stored or replayed."""
        # No later producer can take a generated name and batch its messages differently.
        batch = StoredBatch(first, last, ledger_id, entry_id, 0 if self.automatic else count)
        self.confirmed.append(batch)
        self.changed.append(batch)
        self.last_stored = last
        if len(self.confirmed) > keep:
            self.confirmed.popleft()
            self.history_truncated = True
        if len(self.changed) > keep:
            del self.changed[0]


class Deduplication:
    """All sources of one topic, in one chain of ledgers."""

    def __init__(self, remembered_batches: int, automatic_sources: int) -> None:
        self._keep = remembered_batches
        self._automatic_limit = automatic_sources
        self._sources: dict[str, Source] = {}
        self._dirty: dict[str, Source] = {}
        self.forgotten_total = 0

    def __len__(self) -> int:
        return len(self._sources)

    def open(self, name: str, epoch: int, *, new_name: bool = False, now_ms: int = 0) -> Source:
        """Open a producer; returns its source, which has the epoch to use.

        `epoch` 0 is a first open, which takes the name over; a higher one is a reconnect. Raises
        ProducerFenced when a newer producer has the name, InvalidArgument for reserved names.

        A new epoch is at least `now_ms`. Otherwise a producer from before the topic was re-created
        or restored could have the same one, and its messages would count as duplicates.
        """
        automatic = name.startswith(AUTOMATIC_PREFIX)
        if automatic and epoch == 0 and not new_name:
            raise InvalidArgument(
                f"producer names beginning with {AUTOMATIC_PREFIX!r} are reserved; choose another"
            )
        source = self._sources.get(name)
        if source is None:
            source = self._sources[name] = Source(name, automatic)
        if epoch and epoch < source.epoch:
            raise ProducerFenced(f"a newer producer took over the name {name!r}")
        source.epoch = epoch or max(source.epoch + 1, now_ms)
        source.idle_since_ms = 0
        self._dirty[name] = source
        return source

    def get(self, name: str) -> Source | None:
        return self._sources.get(name)

    def counterpart(self, of: Source) -> Source:
        """This map's source for a producer of the log's map; created if missing."""
        source = self._sources.get(of.name)
        if source is None:
            source = self._sources[of.name] = Source(of.name, of.automatic)
        return source

    def add_names(self, names: Iterable[str]) -> None:
        """Add the producers of the other map, so that they expire from both."""
        for name in names:
            if name not in self._sources:
                self._sources[name] = Source(name, name.startswith(AUTOMATIC_PREFIX))

    @property
    def names(self) -> list[str]:
        return [*self._sources]

    def closed(self, source: Source, now_ms: int) -> None:
        """Record that a producer's session ended; a generated name can now expire."""
        if self._sources.get(source.name) is source:
            source.idle_since_ms = max(now_ms, 1)
            self._dirty[source.name] = source

    def stored(self, source: Source, batch: BatchInFlight, ledger_id: int, entry_id: int) -> None:
        """Record that the source's oldest batch in flight is stored."""
        assert source.in_flight.popleft() is batch, "a source's batches are stored in order"
        source.store(batch.first, batch.last, ledger_id, entry_id, self._keep, batch.count)
        self._dirty[source.name] = source

    def replay(
        self, name: str, first: int, last: int, ledger_id: int, entry_id: int, count: int = 0
    ) -> None:
        """Apply an entry read from the log, unless the source already knows it."""
        source = self._sources.get(name)
        if source is None:
            source = self._sources[name] = Source(name, name.startswith(AUTOMATIC_PREFIX))
        if last > source.last_stored:
            source.store(first, last, ledger_id, entry_id, self._keep, count)
            source.last_pushed = last
            self._dirty[name] = source

    def restore(self, progress: SourceProgress) -> None:
        """Apply the next record of the state ledger."""
        source = self._sources.get(progress.name)
        if source is None:
            source = self._sources[progress.name] = Source(progress.name, progress.automatic)
        source.epoch = max(source.epoch, progress.epoch)
        source.idle_since_ms = progress.idle_since_ms
        source.partitions = progress.partitions or source.partitions
        for batch in progress.batches:
            if batch.last_sequence_id > source.last_stored:
                source.confirmed.append(batch)
                source.last_stored = batch.last_sequence_id
        while len(source.confirmed) > self._keep:
            source.confirmed.popleft()
        if len(source.confirmed) >= min(self._keep, CERTAIN_BATCHES):
            source.history_truncated = True
        source.last_stored = max(source.last_stored, progress.last_sequence_id)
        source.last_pushed = source.last_stored
        source.changed.clear()

    def mark_all_idle(self, now_ms: int) -> None:
        """After a change of owner, mark as idle the generated names that were still connected."""
        for source in self._sources.values():
            if source.automatic and not source.idle_since_ms:
                self.closed(source, now_ms)

    def forget(self, names: Iterable[str]) -> None:
        for name in names:
            self._sources.pop(name, None)
            self._dirty.pop(name, None)

    def expire(self, now_ms: int, idle_ms: int) -> tuple[str, ...]:
        """Forget automatic names idle for too long, and the oldest above the limit."""
        idle = sorted(
            (source.idle_since_ms, source.name)
            for source in self._sources.values()
            if source.automatic and source.idle_since_ms and not source.in_flight
        )
        automatic = sum(1 for source in self._sources.values() if source.automatic)
        too_many = max(0, automatic - self._automatic_limit)
        names = tuple(
            name
            for rank, (since, name) in enumerate(idle)
            if rank < too_many or now_ms - since >= idle_ms
        )
        self.forget(names)
        self.forgotten_total += len(names)
        return names

    def take_changes(self) -> list[SourceProgress]:
        """The sources that changed since the last call, with their newly stored batches."""
        changes = [self._progress(source, source.changed) for source in self._dirty.values()]
        for source in self._dirty.values():
            source.changed = []
        self._dirty.clear()
        return changes

    def snapshot(self) -> list[SourceProgress]:
        """All sources, with all remembered batches."""
        return [self._progress(source, source.confirmed) for source in self._sources.values()]

    @staticmethod
    def _progress(source: Source, batches: Iterable[StoredBatch]) -> SourceProgress:
        return SourceProgress(
            source.name,
            source.automatic,
            source.epoch,
            source.last_stored,
            source.idle_since_ms,
            tuple(batches),
            source.partitions,
        )
