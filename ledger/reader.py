"""Reads a range of entries, as a state machine without I/O.

An entry is requested from the bookies of its write set, one after the other, until one returns it.
If the ensemble is larger than the write quorum, no bookie has all the entries. The range is then
split into *runs*, each short enough for one bookie to serve. The runs are read in parallel.

A failed read gives EntryNotFound if the whole write set reports the entry as absent, and
EntryUnknown otherwise (R16). The caller must limit the range to confirmed entries (R15).
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledger.distribution import write_set
from ledger.invariant import invariant
from ledger.wire import NEGATIVES, ReadReply, ReadRequest, Status, StoredEntry
from magnetar.errors import EntryDamaged, EntryNotFound, EntryUnknown, LedgerError, LedgerNotFound
from magnetar.ids import BookieId, EntryId
from metadata.ledgers import Fragment, LedgerMetadata

MAX_PARALLEL_RUNS: Final = 16
LOST: Final = (EntryDamaged, EntryNotFound, LedgerNotFound)
"""The read errors that mean that an entry is lost, and not merely unavailable."""


class RunRead(NamedTuple):
    """A request to one bookie for a sub-range of the entries to read.

    `run` is the index of the sub-range. Pass it to `RangeRead.on_reply` with the reply.
    """

    run: int
    bookie: BookieId
    request: ReadRequest


@dataclass(slots=True)
class _Run:
    """A range of entries that one bookie can serve, and the progress of reading it."""

    first: int
    last: int
    fragment: Fragment
    tried: list[BookieId] = field(default_factory=list)
    negatives: int = 0
    damaged: int = 0
    entries: tuple[StoredEntry, ...] = ()
    settled: bool = False


class RangeRead:
    """Reads one range of one ledger. The bookies in `suspects` are tried last."""

    def __init__(
        self,
        metadata: LedgerMetadata,
        first_entry: EntryId,
        last_entry: EntryId,
        max_entries: int,
        max_bytes: int,
        suspects: Collection[BookieId] = (),
    ) -> None:
        invariant(
            0 <= first_entry <= last_entry,
            "R15",
            "the range starts below 0 or after its last entry",
        )
        self._metadata = metadata
        self._max_bytes = max_bytes
        self._suspects = suspects
        wanted_last = min(last_entry, first_entry + max(1, max_entries) - 1)
        self._runs = self._cut(first_entry, wanted_last)

    def _cut(self, first_entry: int, last_entry: int) -> list[_Run]:
        metadata, at = self._metadata, first_entry
        runs: list[_Run] = []
        fragments = metadata.fragments
        striped = metadata.ensemble_size > metadata.write_quorum
        index = fragments.index(metadata.fragment_for(EntryId(at)))
        while at <= last_entry and len(runs) < (MAX_PARALLEL_RUNS if striped else 1):
            following = fragments[index + 1] if index + 1 < len(fragments) else None
            last = last_entry
            if following is not None:
                last = min(last, following.first_entry - 1)
            if striped:
                last = min(last, at + metadata.write_quorum - 1)
            runs.append(_Run(at, last, fragments[index]))
            at = last + 1
            if following is not None and at >= following.first_entry:
                index += 1
        return runs

    def begin(self) -> list[RunRead]:
        """Return the first read requests, one for each sub-range that is read in parallel."""
        return [
            run_read for number in range(len(self._runs)) if (run_read := self._next_read(number))
        ]

    def _preferred(self, run: _Run) -> list[BookieId]:
        """Return the bookies that store entries of the given sub-range, in the order to try them.

        The bookie that has the whole sub-range comes first. Bookies that recently failed a read
        come last.
        """
        metadata = self._metadata
        slots = write_set(EntryId(run.first), metadata.ensemble_size, metadata.write_quorum)
        bookies = [run.fragment.ensemble[slot] for slot in reversed(slots)]
        return sorted(bookies, key=lambda bookie: bookie in self._suspects)

    def _next_read(self, number: int) -> RunRead | None:
        run = self._runs[number]
        for bookie in self._preferred(run):
            if bookie not in run.tried:
                run.tried.append(bookie)
                request = ReadRequest(
                    self._metadata.ledger_id,
                    EntryId(run.first),
                    run.last - run.first + 1,
                    self._max_bytes,
                )
                return RunRead(number, bookie, request)
        run.settled = True
        return None

    def on_reply(self, number: int, reply: ReadReply) -> list[RunRead]:
        """Process a bookie's reply for sub-range `number`, and return the next requests to send."""
        run = self._runs[number]
        if reply.entries and reply.entries[0].entry_id == run.first:
            wanted = run.last - run.first + 1
            run.entries = reply.entries[:wanted]
            run.settled = True
            return []
        if reply.status in NEGATIVES:
            run.negatives += 1
        elif reply.status is Status.DAMAGED:
            run.damaged += 1
        run_read = self._next_read(number)
        return [run_read] if run_read is not None else []

    @property
    def finished(self) -> bool:
        """Whether the read is done, so that `result` can be called.

        The range is split into sub-ranges that are read in parallel. The result ends at the first
        missing entry, so the read can be done while later sub-ranges are still pending.
        """
        for run in self._runs:
            if not run.settled:
                return False
            if run.entries == () or run.entries[-1].entry_id != run.last:
                return True
        return True

    def result(self) -> list[StoredEntry]:
        """Return the consecutive entries that were read, at least one.

        Raises EntryNotFound or EntryUnknown.
        """
        found: list[StoredEntry] = []
        size_bytes = 0
        for run in self._runs:
            for entry in run.entries:
                size_bytes += len(entry.body)
                if found and size_bytes > self._max_bytes:
                    return found
                found.append(entry)
            if not run.entries or run.entries[-1].entry_id != run.last:
                break
        if not found:
            raise self._failure(self._runs[0])
        return found

    def _failure(self, run: _Run) -> LedgerError:
        place = f"entry {run.first} of ledger {self._metadata.ledger_id}"
        if run.negatives == self._metadata.write_quorum:
            return EntryNotFound(
                f"{place} was not found on any of its bookies: {', '.join(run.tried)}"
            )
        if run.negatives + run.damaged == self._metadata.write_quorum:
            return EntryDamaged(
                f"{place} is damaged on {', '.join(run.tried)}, and there is no intact copy"
            )
        return EntryUnknown(f"cannot read {place} from any of its bookies: {', '.join(run.tried)}")
