"""Ledger recovery, which finds the last entry after the writer is gone, without doing I/O.

    BEGUN ─ CAS to IN_RECOVERY ─▶ FENCING ─ coverage (R8) ─▶ READING ─ end found ─▶ ENDING
      │                              │                          │                      │ CAS
      └── found CLOSED ──────────────┴──▶ CLOSED ◀──────────────┼──────────────────────┘
                                     too few replies ──▶ ABORTED ◀── another recovery took over

READING sends fencing reads to the ensemble as it was when recovery started (R11). One copy proves
that an entry exists. The end of the ledger is proved only by `write quorum - ack quorum + 1` "no
such entry" responses. Each entry found is written again, in order, to an ack quorum before the
ledger is closed (R12). Ensemble changes stay in memory until the metadata write that closes the
ledger (R13).

Metadata that was restored from a backup may lack the ledger's later ensembles, so the entries could
be on any bookie. Recovery then reads from all bookies, and copies the entries to the last known
ensemble.
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum
from typing import Final, NamedTuple

from ledger import ensemble_change
from ledger.ack_tracker import AckTracker
from ledger.distribution import QuorumCoverage, stripe_ends, write_set
from ledger.invariant import invariant
from ledger.placement import Candidate, Placement
from ledger.quorum import Quorums
from ledger.wire import (
    NEGATIVES,
    AddRequest,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
)
from ledger.writer import SendAdd, Target, WriteMetadata
from magnetar.errors import LedgerError, RecoveryAborted
from magnetar.ids import BookieId, EntryId
from metadata.ledgers import LedgerMetadata, LedgerState

REMEDY: Final = (
    "start the other bookies, or, if a disk is permanently lost, start its bookie once with"
    " --accept-loss"
)
READ_AHEAD_ENTRIES: Final = 64
READ_AHEAD_BYTES: Final = 4 << 20
MAX_UNSTORED_BYTES: Final = 32 << 20


class RecoveryState(Enum):
    """The state of a recovery. The module docstring shows the transitions."""

    BEGUN = "begun"
    FENCING = "fencing"
    READING = "reading"
    ENDING = "ending"
    CLOSED = "closed"
    ABORTED = "aborted"


class RecoveryEvent(Enum):
    """Events that change the state of a recovery."""

    MARKED = "marked"
    COVERED = "covered"
    END_FOUND = "end found"
    END_WRITTEN = "end written"
    FOUND_CLOSED = "found closed"
    GIVEN_UP = "given up"


TRANSITIONS: Final = {
    (RecoveryState.BEGUN, RecoveryEvent.MARKED): RecoveryState.FENCING,
    (RecoveryState.BEGUN, RecoveryEvent.FOUND_CLOSED): RecoveryState.CLOSED,
    (RecoveryState.FENCING, RecoveryEvent.COVERED): RecoveryState.READING,
    (RecoveryState.READING, RecoveryEvent.END_FOUND): RecoveryState.ENDING,
    (RecoveryState.ENDING, RecoveryEvent.END_WRITTEN): RecoveryState.CLOSED,
    (RecoveryState.ENDING, RecoveryEvent.FOUND_CLOSED): RecoveryState.CLOSED,
    (RecoveryState.BEGUN, RecoveryEvent.GIVEN_UP): RecoveryState.ABORTED,
    (RecoveryState.FENCING, RecoveryEvent.GIVEN_UP): RecoveryState.ABORTED,
    (RecoveryState.READING, RecoveryEvent.GIVEN_UP): RecoveryState.ABORTED,
    (RecoveryState.ENDING, RecoveryEvent.GIVEN_UP): RecoveryState.ABORTED,
}


class SendReadLac(NamedTuple):
    """Send a LAC read to a bookie of the initial ensemble, and pass the reply to `lac_reply`."""

    slot: int
    bookie: BookieId
    request: ReadLacRequest


class SendRead(NamedTuple):
    """Send a read to a bookie of the initial ensemble, and pass the reply to `read_reply`."""

    bookie: BookieId
    request: ReadRequest


class Closed(NamedTuple):
    """Recovery succeeded, and the ledger is closed with this metadata."""

    metadata: LedgerMetadata
    version: int


class Aborted(NamedTuple):
    """Recovery failed and should be retried later. The ledger stays in recovery."""

    error: LedgerError


Effect = SendReadLac | SendRead | SendAdd | WriteMetadata | Closed | Aborted
Effects = Sequence[Effect]
NOTHING: Final[Effects] = ()


class LedgerRecovery:
    """The state machine of one attempt to recover a ledger.

    `candidates` are the spare bookies that can replace a failed bookie during the recovery.
    """

    def __init__(
        self,
        metadata: LedgerMetadata,
        version: int,
        placement: Placement,
        candidates: Sequence[Candidate],
        all_bookies: tuple[BookieId, ...] = (),
    ) -> None:
        """Create the recovery attempt.

        If `all_bookies` is given, recovery reads from those bookies instead of only the ledger's
        ensemble. This is needed only after a metadata restore, which may have lost the ledger's
        later ensembles.
        """
        self.metadata = metadata
        self.version = version
        self.state = RecoveryState.BEGUN
        self._placement = placement
        self._candidates = [*candidates]
        self._quorums = Quorums(metadata.ensemble_size, metadata.write_quorum, metadata.ack_quorum)
        self._ledger_id = metadata.ledger_id
        self._stripe_entries = metadata.stripe_entries
        self._all_bookies = all_bookies
        self._start_ensemble = all_bookies or metadata.fragments[-1].ensemble
        self._start_entry = metadata.fragments[-1].first_entry
        self._reading_quorums = (
            Quorums(len(all_bookies), len(all_bookies), metadata.ack_quorum)
            if all_bookies
            else self._quorums
        )
        self._coverage = QuorumCoverage(self._reading_quorums)
        self._fence_replies = 0
        self._max_lac = -1
        self._last_entries: dict[int, int] = {}
        self._start_lac = EntryId(-1)
        self._acks = AckTracker(self._quorums)
        self._next_read = 0
        self._found: dict[int, bytes] = {}
        self._negatives = 0
        self._reads_in_flight = 0
        self._unstored: dict[int, AddRequest] = {}
        self._end: int | None = None
        self._generations = [0] * metadata.ensemble_size
        self._failed = 0
        self._excluded: set[BookieId] = set()
        self._unconfirmed: dict[BookieId, BookieId] = {}
        """Maps each replacement bookie to the original bookie of its ensemble position.

        A replacement is removed from this map once it has stored an entry.
        """
        self._known_length_bytes = 0
        self._length_known = False

    @property
    def searches_all_bookies(self) -> bool:
        """Whether recovery reads from all bookies instead of only the ledger's ensemble.

        This is needed after a metadata restore, which may have lost the ledger's later ensembles.
        """
        return bool(self._all_bookies)

    # -- R8: mark, then fence ------------------------------------------------------------------

    def begin(self) -> Effects:
        """Start the recovery by setting the ledger's state to IN_RECOVERY.

        A ledger that is already closed needs no recovery.
        """
        if self.metadata.state is LedgerState.CLOSED:
            self._move(RecoveryEvent.FOUND_CLOSED)
            return (Closed(self.metadata, self.version),)
        # Metadata that is already in recovery is written again: its new version makes the CAS of a
        # concurrent recovery fail.
        marked = replace(self.metadata, state=LedgerState.IN_RECOVERY)
        return (WriteMetadata(marked, self.version),)

    def metadata_written(self, written: LedgerMetadata, version: int) -> Effects:
        """Handle the success of a `WriteMetadata` effect."""
        self.metadata, self.version = written, version
        if self.state is RecoveryState.ENDING:
            self._move(RecoveryEvent.END_WRITTEN)
            return (Closed(written, version),)
        self._move(RecoveryEvent.MARKED)
        self._start_ensemble = self._all_bookies or written.fragments[-1].ensemble
        self._start_entry = written.fragments[-1].first_entry
        request = ReadLacRequest(self._ledger_id, fence=True)
        return tuple(
            SendReadLac(slot, bookie, request) for slot, bookie in enumerate(self._start_ensemble)
        )

    def metadata_conflict(self, metadata: LedgerMetadata, version: int) -> Effects:
        """Handle a `WriteMetadata` effect that was not applied, given the current metadata."""
        if metadata.state is LedgerState.CLOSED:
            self.metadata, self.version = metadata, version
            self._move(RecoveryEvent.FOUND_CLOSED)
            return (Closed(metadata, version),)
        if self.state is RecoveryState.BEGUN:
            self.metadata, self.version = metadata, version
            return self.begin()
        return self._abort("its metadata changed meanwhile, possibly by another recovery")

    def lac_reply(self, slot: int, reply: ReadLacReply) -> Effects:
        """Process a bookie's reply to the fencing LAC read, or UNKNOWN after a timeout."""
        if reply.status is Status.OK:
            self._last_entries[slot] = reply.last_entry_id
        if self.state is not RecoveryState.FENCING:
            return NOTHING
        self._fence_replies += 1
        if reply.status is Status.OK or reply.status in NEGATIVES:
            self._coverage.add_response(slot)
            if reply.status is Status.OK:
                self._max_lac = max(self._max_lac, reply.last_add_confirmed)
        if self._coverage.covered:
            return self._begin_reading()
        if self._fence_replies == len(self._start_ensemble):
            return self._abort(f"too few bookies responded to the fence request; {REMEDY}")
        return NOTHING

    # -- R10-R12: read forward from the LAC, and write again -----------------------------------

    def _begin_reading(self) -> Effects:
        self._move(RecoveryEvent.COVERED)
        last = self.metadata.fragments[-1]
        # R10: the bookies of a new last fragment may have no LAC, and older fragments never change.
        start = max(self._max_lac, last.first_entry - 1)
        if self._all_bookies:
            start = last.first_entry - 1  # the metadata may list the wrong bookies
        self._start_lac = EntryId(start)
        self._length_known = start < 0
        self._acks = AckTracker(self._quorums, EntryId(start), self._stripe_entries)
        self._next_read = start + 1
        return self._continue_reading()

    def _continue_reading(self) -> Effects:
        """Write the entries read so far back to the bookies, and then read the next entries."""
        effects: list[Effect] = []
        while (body := self._found.pop(self._next_read, None)) is not None:
            effects.extend(self._add_again(body))
        if self._end is None and self._acks.pending_bytes < MAX_UNSTORED_BYTES:
            effects.extend(self._reads())
        return effects

    def _reads(self) -> Effects:
        if self._reads_in_flight:
            return NOTHING
        entry_id = EntryId(self._next_read)
        request = ReadRequest(
            self._ledger_id, entry_id, READ_AHEAD_ENTRIES, READ_AHEAD_BYTES, fence=True
        )
        self._negatives = 0
        quorums = self._reading_quorums
        slots = write_set(
            entry_id, quorums.ensemble_size, quorums.write_quorum, self._stripe_entries
        )
        self._reads_in_flight = len(slots)
        return tuple(SendRead(self._start_ensemble[slot], request) for slot in slots)

    def read_reply(self, first_entry: int, reply: ReadReply) -> Effects:
        """Process a bookie's reply to a recovery read, or UNKNOWN after a timeout."""
        if self.state is not RecoveryState.READING or self._end is not None:
            return NOTHING
        for entry in reply.entries:
            if entry.entry_id >= self._next_read:
                self._found.setdefault(entry.entry_id, entry.body)
        if first_entry != self._next_read:
            return NOTHING
        self._reads_in_flight -= 1
        if self._next_read in self._found:
            self._reads_in_flight = 0
            return self._continue_reading()
        if reply.status in NEGATIVES and not reply.entries:
            self._negatives += 1
        if self._negatives >= self._reading_quorums.negatives_needed:
            self._end = self._next_read - 1
            return self._end_if_stored()
        if not self._reads_in_flight:
            return self._abort(
                f"too few bookies know whether entry {self._next_read} exists; {REMEDY}"
            )
        return NOTHING

    def _add_again(self, body: bytes) -> Effects:
        entry_id = self._acks.push(len(body))
        invariant(entry_id == self._next_read, "R12", f"entry {entry_id} is not LAP + 1")
        self._next_read += 1
        self._known_length_bytes += len(body)
        # Send the initial LAC, not this recovery's progress. That progress may rest on bookies that
        # only this recovery knows (R13), and another recovery would start after it (R10).
        request = AddRequest.make(
            self._ledger_id,
            entry_id,
            self._start_lac,
            body,
            recovery=True,
            state=self.metadata.is_state,
        )
        self._unstored[entry_id] = request
        return (SendAdd(request, self._targets(entry_id)),)

    def add_reply(self, slot: int, generation: int, entry_id: int, status: Status) -> Effects:
        """Process a bookie's reply to a recovery add, or UNKNOWN after a timeout."""
        if self.state is not RecoveryState.READING or generation != self._generations[slot]:
            return NOTHING
        if self._all_bookies and status is Status.NO_LEDGER:
            return self._end_deleted()
        if status is not Status.OK:
            return self._replace(slot)
        self._unconfirmed.pop(self.metadata.fragments[-1].ensemble[slot], None)
        was_full = self._acks.pending_bytes >= MAX_UNSTORED_BYTES
        if self._acks.acknowledge(1 << slot, entry_id):
            before = self._acks.last_add_confirmed
            for stored in range(before + 1, self._acks.advance() + 1):
                del self._unstored[stored]
            if self._end is not None:
                return self._end_if_stored()
            if was_full:
                return self._continue_reading()
        return NOTHING

    def _end_deleted(self) -> Effects:
        """End the recovery of a ledger whose data the bookies have already deleted.

        This happens if a metadata restore brings back the metadata of a deleted ledger. The ledger
        is closed just before its last fragment. No needed entry is lost, because the ledger was
        deleted on purpose.
        """
        end = EntryId(self.metadata.fragments[-1].first_entry - 1)
        self._unstored.clear()
        self._acks = AckTracker(self._quorums, end)
        self._end = end
        return self._end_if_stored()

    # -- R13: ensemble changes in memory -------------------------------------------------------

    def _replace(self, slot: int) -> Effects:
        if self._failed >> slot & 1:
            return NOTHING
        ensemble = self.metadata.fragments[-1].ensemble
        self._excluded.add(ensemble[slot])
        chosen = self._placement.extend(
            [Candidate(bookie) for bookie in ensemble],
            [one for one in self._candidates if one.bookie_id not in self._excluded],
            1,
        )
        if not chosen:
            return self._continue_without(slot)
        acks = self._acks
        failed = ensemble[slot]
        self._unconfirmed[chosen[0].bookie_id] = self._unconfirmed.get(failed, failed)
        self.metadata = ensemble_change.with_replacements(
            self.metadata,
            EntryId(acks.last_add_confirmed),
            {slot: chosen[0].bookie_id},
            old_lacks_copies=acks.behind_bytes[slot] > 0,
            new_lacks_copies=self._failed != 0,
        )
        self._generations[slot] += 1
        acks.frozen = True
        acks.replace_slot(slot)
        acks.frozen = False
        target = Target(slot, self._generations[slot], chosen[0].bookie_id)
        return tuple(
            SendAdd(request, (target,))
            for entry_id, request in self._unstored.items()
            if slot in self._write_set(entry_id)
        )

    def _continue_without(self, slot: int) -> Effects:
        self._failed |= 1 << slot
        self._acks.fail_slot(slot)
        self.metadata = ensemble_change.marked_under_replicated(self.metadata)
        if not self._acks.reachable(self._failed):
            return self._abort("too few bookies accept the recovered entries")
        return NOTHING

    # -- R14: closing --------------------------------------------------------------------------

    def _end_if_stored(self) -> Effects:
        end = self._end
        assert end is not None
        if self._acks.last_add_confirmed < end:
            return NOTHING
        invariant(
            end == self._acks.last_add_pushed == self._acks.last_add_confirmed,
            "R14",
            "the ledger's end is not its last recovered entry",
        )
        self._move(RecoveryEvent.END_FOUND)
        length = self._known_length_bytes if self._length_known else 0
        self.metadata = ensemble_change.without_replacements(
            self.metadata, self._start_entry, self._unconfirmed
        )
        ended = ensemble_change.closed(
            self._marked_if_behind(), EntryId(end), length, lacks_copies=self._failed != 0
        )
        return (WriteMetadata(ended, self.version),)

    def _marked_if_behind(self) -> LedgerMetadata:
        """Return the metadata, marked as under-replicated if a bookie may lack confirmed entries.

        Recovery rewrites only the entries after the last add confirmed (LAC), but a bookie may also
        lack earlier entries. Marking the fragment makes re-replication copy the earlier entries
        (R18).
        """
        lac, metadata = self._start_lac, self.metadata
        if self._all_bookies or lac < 0:
            return metadata
        fragment = metadata.fragment_for(lac)
        ends = stripe_ends(lac, metadata.ensemble_size, self._stripe_entries)
        newest = [entry_id for entry_id in ends if entry_id >= fragment.first_entry]
        if fragment.ensemble != self._start_ensemble or all(
            self._last_entries.get(slot, -1) >= entry_id
            for entry_id in newest
            for slot in self._write_set(entry_id)
        ):
            return metadata
        return replace(
            metadata,
            fragments=tuple(
                replace(one, under_replicated=True) if one == fragment else one
                for one in metadata.fragments
            ),
        )

    def _abort(self, reason: str) -> Effects:
        self._move(RecoveryEvent.GIVEN_UP)
        return (Aborted(RecoveryAborted(f"cannot recover ledger {self._ledger_id}: {reason}")),)

    def _write_set(self, entry_id: int) -> tuple[int, ...]:
        quorums = self._quorums
        return write_set(
            EntryId(entry_id), quorums.ensemble_size, quorums.write_quorum, self._stripe_entries
        )

    def _targets(self, entry_id: int) -> tuple[Target, ...]:
        ensemble = self.metadata.fragments[-1].ensemble
        return tuple(
            Target(slot, self._generations[slot], ensemble[slot])
            for slot in self._write_set(entry_id)
            if not self._failed >> slot & 1
        )

    def _move(self, event: RecoveryEvent) -> None:
        following = TRANSITIONS.get((self.state, event))
        invariant(
            following is not None,
            "R8",
            f"unexpected event '{event.value}' in state '{self.state.value}'",
        )
        assert following is not None
        self.state = following
