"""The single writer of a ledger (R2), as a state machine that turns events into effects.

    OPEN ── replacements found ──▶ CHANGING ── CAS won, or lost to a harmless change ──▶ OPEN
      │                               │
      ├── close ──▶ CLOSING ── CAS ──▶ CLOSED      (what was in flight is certainly not stored)
      └──────────────┴──── fenced, or closed by a recovery ───▶ STOPPED  (in flight: unknown)

In CHANGING and CLOSING, the last add confirmed (LAC) must not advance, because the metadata being
written depends on it: a new fragment starts at LAC + 1, and a closed ledger ends at the LAC (R6,
R14).

A *slot* is an index into the ensemble. A failed bookie stays in its slot until a replacement is
available or the bookie itself is back. Meanwhile the fragment is marked as under-replicated, and
entries reach their ack quorum on the other bookies. Each replacement increments the slot's
`generation`, so that late replies to earlier adds are ignored.

The caller does all metadata I/O, one operation at a time. It reads the metadata, calls `repair` or
`begin_close`, executes the returned `WriteMetadata`, and reports the outcome.
"""

from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from ledger import ensemble_change
from ledger.ack_tracker import AckTracker
from ledger.distribution import write_sets
from ledger.entry_group import MAX_GROUP_ENTRIES
from ledger.invariant import invariant
from ledger.placement import Candidate, Placement
from ledger.quorum import Quorums
from ledger.wire import AddRequest, Status
from magnetar.errors import LedgerClosed, LedgerError, LedgerFenced
from magnetar.ids import BookieId, EntryId
from magnetar.runtime.network import Buffer
from metadata.ledgers import LedgerMetadata, LedgerState


class WriterState(Enum):
    """The state of a writer. The module docstring shows the transitions."""

    OPEN = "open"
    CHANGING = "changing its ensemble"
    CLOSING = "closing"
    CLOSED = "closed"
    STOPPED = "stopped"


class WriterEvent(Enum):
    """Events that change the state of a writer."""

    CHANGE_BEGUN = "change begun"
    CHANGE_WRITTEN = "change written"
    CHANGE_LOST = "change lost"
    CLOSE_BEGUN = "close begun"
    CLOSE_WRITTEN = "close written"
    FENCED = "fenced"


TRANSITIONS: Final = {
    (WriterState.OPEN, WriterEvent.CHANGE_BEGUN): WriterState.CHANGING,
    (WriterState.CHANGING, WriterEvent.CHANGE_WRITTEN): WriterState.OPEN,
    (WriterState.CHANGING, WriterEvent.CHANGE_LOST): WriterState.OPEN,
    (WriterState.OPEN, WriterEvent.CLOSE_BEGUN): WriterState.CLOSING,
    (WriterState.CLOSING, WriterEvent.CLOSE_WRITTEN): WriterState.CLOSED,
    (WriterState.OPEN, WriterEvent.FENCED): WriterState.STOPPED,
    (WriterState.CHANGING, WriterEvent.FENCED): WriterState.STOPPED,
    (WriterState.CLOSING, WriterEvent.FENCED): WriterState.STOPPED,
}


class Target(NamedTuple):
    """The bookie to which an add is sent.

    `slot` is the bookie's index in the ensemble, and `generation` counts the replacements at that
    index. Pass both values to `add_reply` with the bookie's reply.
    """

    slot: int
    generation: int
    bookie: BookieId


@dataclass(slots=True)  # a named tuple takes twice as long to create
class SendAdd:
    """Send one entry or group to these bookies."""

    request: AddRequest
    targets: tuple[Target, ...]


@dataclass(slots=True)
class Complete:
    """Report that all entries up to `last_entry` are stored."""

    last_entry: EntryId


class WriteMetadata(NamedTuple):
    """Write the ledger's metadata if it still has this version, and report the outcome."""

    metadata: LedgerMetadata
    version: int


class SlotFailed(NamedTuple):
    """A bookie has failed. The caller must read the metadata and call `repair`."""

    slot: int
    bookie: BookieId
    status: Status


class Stop(NamedTuple):
    """The writer has stopped. Every entry above the LAC fails with this error, in order."""

    error: LedgerError


Effect = SendAdd | Complete | WriteMetadata | SlotFailed | Stop
Effects = Sequence[Effect]
NOTHING: Final[Effects] = ()
_OPEN: Final = WriterState.OPEN  # reading a member of an enum takes as long as a call


@dataclass(frozen=True, slots=True)
class _Change:
    """An ensemble change whose metadata write is in progress."""

    metadata: LedgerMetadata
    replaced: tuple[tuple[int, BookieId], ...]


class LedgerWriter:
    """The state machine of a ledger's writer.

    A bookie that lags more than `slow_limit_bytes` behind the LAC counts as failed.
    """

    def __init__(
        self, metadata: LedgerMetadata, version: int, placement: Placement, slow_limit_bytes: int
    ) -> None:
        invariant(
            metadata.state is LedgerState.OPEN and len(metadata.fragments) == 1,
            "R2",
            "cannot write to a ledger that is not newly created",
        )
        self.metadata = metadata
        self.version = version
        self.state = WriterState.OPEN
        self.is_striped = metadata.is_striped
        self._stripe_entries = metadata.stripe_entries
        self._quorums = Quorums(metadata.ensemble_size, metadata.write_quorum, metadata.ack_quorum)
        self._acks = AckTracker(self._quorums, stripe_entries=metadata.stripe_entries)
        self._placement = placement
        self._slow_limit_bytes = slow_limit_bytes
        self._is_state = metadata.is_state
        self._unstored: deque[AddRequest] = deque()
        self._generations = [0] * metadata.ensemble_size
        self._failed = 0
        self._banned: set[BookieId] = set()
        self._change: _Change | None = None
        self._closing: LedgerMetadata | None = None
        self._targets = self._compute_targets()

    # -- properties ----------------------------------------------------------------------------

    @property
    def last_add_confirmed(self) -> EntryId:
        """The highest entry id up to which all entries are stored, or -1."""
        return EntryId(self._acks.last_add_confirmed)

    @property
    def last_add_pushed(self) -> EntryId:
        """The highest entry id assigned so far."""
        return EntryId(self._acks.last_add_pushed)

    @property
    def length_bytes(self) -> int:
        """The total size of the confirmed entries."""
        return self._acks.confirmed_bytes

    @property
    def pending_bytes(self) -> int:
        """The total size of the entries that are not confirmed yet."""
        return self._acks.pending_bytes

    @property
    def stripe_room(self) -> int:
        """How many of the next entries can be a group in a striped ledger (R22)."""
        used = (self._acks.last_add_pushed + 1) % self._stripe_entries
        return min(self._stripe_entries - used, MAX_GROUP_ENTRIES)

    @property
    def first_targets(self) -> tuple[Target, ...]:
        """The working bookies of the first write set."""
        return self._targets[0]

    @property
    def ensemble(self) -> tuple[BookieId, ...]:
        """The bookies to which entries are sent."""
        return self.metadata.fragments[-1].ensemble

    @property
    def failed_slots(self) -> tuple[int, ...]:
        """The ensemble indexes of the failed bookies that are not replaced yet."""
        return tuple(
            slot for slot in range(self.metadata.ensemble_size) if self._failed >> slot & 1
        )

    @property
    def reaches_quorum(self) -> bool:
        """Whether every write set can reach its ack quorum without the failed bookies."""
        return self._acks.reachable(self._failed)

    @property
    def banned(self) -> frozenset[BookieId]:
        """The bookies that this ledger must never use again.

        A bookie is banned if it already had an entry with the same id but a different body.
        """
        return frozenset(self._banned)

    # -- entries -------------------------------------------------------------------------------

    def add(self, *entries: Buffer) -> SendAdd:
        """Accept the next entry or group of entries, and return the effect that sends it.

        Raises LedgerClosed unless the state is OPEN or CHANGING.
        """
        if self.state is not _OPEN and self.state is not WriterState.CHANGING:
            raise LedgerClosed(f"ledger {self.metadata.ledger_id} is {self.state.value}")
        acks = self._acks
        if self.is_striped:
            invariant(len(entries) <= self.stripe_room, "R22", "a group must end with its stripe")
        confirmed = EntryId(acks.last_add_confirmed)
        entry_id = acks.push(sum(map(len, entries)), len(entries))
        request = AddRequest.of_entries(
            self.metadata.ledger_id, entry_id, confirmed, entries, self._is_state
        )
        self._unstored.append(request)
        stripe = entry_id // self._stripe_entries % acks.ensemble_size if self.is_striped else 0
        return SendAdd(request, self._targets[stripe])

    def add_stored(self, send: SendAdd, bookies: Collection[BookieId]) -> Effects:
        """Like `add_reply` with the status OK, for each of these bookies of an add."""
        slots = 0
        for slot, generation, bookie in send.targets:
            if bookie in bookies and generation == self._generations[slot]:
                slots |= 1 << slot
        return self._advance() if self._acks.acknowledge(slots, send.request.entry_id) else NOTHING

    def add_reply(self, slot: int, generation: int, entry_id: int, status: Status) -> Effects:
        """Process a bookie's reply to an add, or UNKNOWN after a timeout or a lost connection."""
        if generation != self._generations[slot]:
            return NOTHING
        if status is Status.OK:
            if self._acks.acknowledge(1 << slot, entry_id):
                return self._advance()
            return NOTHING
        if self.state is WriterState.STOPPED or self.state is WriterState.CLOSED:
            return NOTHING
        if status is Status.FENCED:
            return self._stop("a bookie reports that another process has fenced it for recovery")
        return self._fail_slot(slot, status)

    def expects(self, target: Target, entry_id: EntryId) -> bool:
        """Return whether the target bookie should still get this entry.

        It should unless it has failed or been replaced. That includes the entries of a closed
        ledger, because the audit would not notice a gap before the end of a copy (R18).
        """
        return (
            target.generation == self._generations[target.slot]
            and not self._failed >> target.slot & 1
            and self.state is not WriterState.STOPPED
            and (self.state is not WriterState.CLOSED or entry_id <= self.last_add_confirmed)
        )

    def _advance(self) -> Effects:
        acks = self._acks
        before = acks.last_add_confirmed
        confirmed = acks.advance()
        if confirmed == before:
            return NOTHING
        while before < confirmed:
            before += self._unstored.popleft().count
        complete = Complete(EntryId(confirmed))
        limit = self._slow_limit_bytes
        if sum(acks.behind_bytes) <= limit:  # faster than `max`
            return (complete,)
        effects: list[Effect] = [complete]
        for slot, behind in enumerate(acks.behind_bytes):
            if behind > limit:
                effects.extend(self._fail_slot(slot, Status.UNKNOWN))
        return effects

    # -- bookies that failed -------------------------------------------------------------------

    def _fail_slot(self, slot: int, status: Status) -> Effects:
        bit = 1 << slot
        bookie = self.ensemble[slot]
        if status is Status.BODY_CONFLICT:
            self._banned.add(bookie)
        if self._failed & bit:
            return NOTHING
        self._failed |= bit
        self._acks.fail_slot(slot)
        self._targets = self._compute_targets()
        return (SlotFailed(slot, bookie, status),)

    def can_be_repaired(self, candidates: Sequence[Candidate]) -> bool:
        """Return whether `repair` would replace a bookie or mark a fragment as under-replicated."""
        if self.state is not WriterState.OPEN or not self._failed:
            return False
        return bool(self._replacements(candidates)) or not (
            self.metadata.fragments[-1].under_replicated
        )

    def repair(
        self, metadata: LedgerMetadata, version: int, candidates: Sequence[Candidate]
    ) -> Effects:
        """Start an ensemble change that replaces failed bookies with some of the candidates.

        `metadata` and `version` must be freshly read. No entry is confirmed until the change is
        written. If there is no replacement, mark the fragment as under-replicated instead, and keep
        confirming entries.
        """
        if self.state is not WriterState.OPEN:
            return NOTHING
        if stopped := self.metadata_seen(metadata, version):
            return stopped
        replaced = self._replacements(candidates)
        if replaced:
            return self._begin_change(replaced)
        if self._failed and not self.metadata.fragments[-1].under_replicated:
            marked = ensemble_change.marked_under_replicated(self.metadata)
            return (WriteMetadata(marked, self.version),)
        return NOTHING

    def _replacements(self, candidates: Sequence[Candidate]) -> tuple[tuple[int, BookieId], ...]:
        failed = self.failed_slots
        if not failed or not candidates:
            return ()
        racks = {candidate.bookie_id: candidate.rack for candidate in candidates}
        kept = [
            Candidate(bookie, racks.get(bookie, ""))
            for slot, bookie in enumerate(self.ensemble)
            if slot not in failed
        ]
        usable = [candidate for candidate in candidates if candidate.bookie_id not in self._banned]
        chosen = self._placement.extend(kept, usable, len(failed))
        chosen_ids = [candidate.bookie_id for candidate in chosen]
        return self._assign(failed, chosen_ids)

    def _assign(
        self, failed: tuple[int, ...], chosen: list[BookieId]
    ) -> tuple[tuple[int, BookieId], ...]:
        """Assign the chosen replacement bookies to the ensemble indexes of the failed bookies.

        If a failed bookie is itself chosen as a replacement, it keeps its old index.
        """
        ensemble = self.ensemble
        own = [(slot, ensemble[slot]) for slot in failed if ensemble[slot] in chosen]
        taken = {bookie for _, bookie in own}
        others = [bookie for bookie in chosen if bookie not in taken]
        open_slots = [slot for slot in failed if ensemble[slot] not in taken]
        return tuple(sorted(own + list(zip(open_slots, others, strict=False))))

    def _begin_change(self, replaced: tuple[tuple[int, BookieId], ...]) -> Effects:
        left = self._failed
        for slot, _ in replaced:
            left &= ~(1 << slot)
        behind = any(self._acks.behind_bytes[slot] for slot in self.failed_slots)
        self._move(WriterEvent.CHANGE_BEGUN)
        self._acks.frozen = True
        changed = ensemble_change.with_replacements(
            self.metadata,
            self.last_add_confirmed,
            dict(replaced),
            old_lacks_copies=behind,
            new_lacks_copies=bool(left),
        )
        self._change = _Change(changed, replaced)
        return (WriteMetadata(changed, self.version),)

    # -- metadata ------------------------------------------------------------------------------

    def metadata_seen(self, metadata: LedgerMetadata, version: int) -> Effects:
        """Process ledger metadata that another process may have changed.

        Accept the changes that re-replication made to older fragments. Stop the writer if the
        ledger is being recovered, is closed, or has a different last ensemble.
        """
        if self.state is not WriterState.OPEN or version < self.version:
            return NOTHING
        if metadata.state is not LedgerState.OPEN:
            return self._stop(f"its metadata has the state {metadata.state.value}")
        if not _same_ensemble(metadata, self.metadata):
            return self._stop("another process changed its current ensemble")
        self.metadata, self.version = metadata, version
        return NOTHING

    def metadata_written(self, written: LedgerMetadata, version: int) -> Effects:
        """Handle the success of a `WriteMetadata` effect."""
        if self.state is WriterState.STOPPED:
            return NOTHING
        self.metadata, self.version = written, version
        if self.state is WriterState.CHANGING:
            return self._change_written()
        if self.state is WriterState.CLOSING:
            self._move(WriterEvent.CLOSE_WRITTEN)
            return (Stop(LedgerClosed(f"ledger {written.ledger_id} was closed")),)
        return NOTHING

    def _change_written(self) -> Effects:
        change, self._change = self._change, None
        invariant(change is not None, "R6", "an ensemble change was written that was never started")
        assert change is not None
        for slot, _ in change.replaced:
            self._acks.replace_slot(slot)
            self._generations[slot] += 1
            self._failed &= ~(1 << slot)
        self._acks.frozen = False
        self._move(WriterEvent.CHANGE_WRITTEN)
        self._targets = self._compute_targets()
        effects: list[Effect] = []
        replaced = {slot for slot, _ in change.replaced}
        # Resend even the entries that the other bookies are about to confirm, because the new
        # fragment says that the replacement has them.
        for request in self._unstored:
            entry_id = request.entry_id
            targets = self._targets[entry_id // self._stripe_entries % self._acks.ensemble_size]
            again = tuple(target for target in targets if target.slot in replaced)
            if again:
                effects.append(SendAdd(request, again))
        effects.extend(self._advance())
        return effects

    def metadata_conflict(self, metadata: LedgerMetadata, version: int) -> Effects:
        """Handle a `WriteMetadata` effect that was not applied, given the current metadata."""
        if self.state is WriterState.CLOSING:
            return self._close_conflict(metadata, version)
        if self.state is not WriterState.CHANGING:
            return self.metadata_seen(metadata, version)
        assert self._change is not None
        if metadata.state is not LedgerState.OPEN:
            return self._stop(f"its metadata has the state {metadata.state.value}")
        if _same_ensemble(metadata, self._change.metadata):
            return self.metadata_written(metadata, version)
        self._change = None
        self._acks.frozen = False
        self._move(WriterEvent.CHANGE_LOST)
        return self.metadata_seen(metadata, version) or self._advance()

    # -- closing -------------------------------------------------------------------------------

    def begin_close(self, metadata: LedgerMetadata, version: int) -> Effects:
        """Start to close the ledger at the LAC, leaving out the pending entries (R14)."""
        if self.state is not WriterState.OPEN:
            return NOTHING
        if stopped := self.metadata_seen(metadata, version):
            return stopped
        self._move(WriterEvent.CLOSE_BEGUN)
        self._acks.frozen = True
        return self._write_end()

    def _write_end(self) -> Effects:
        behind = any(self._acks.behind_bytes[slot] for slot in self.failed_slots)
        self._closing = ensemble_change.closed(
            self.metadata, self.last_add_confirmed, self.length_bytes, lacks_copies=behind
        )
        return (WriteMetadata(self._closing, self.version),)

    def _close_conflict(self, metadata: LedgerMetadata, version: int) -> Effects:
        if metadata.state is LedgerState.OPEN and _same_ensemble(metadata, self.metadata):
            self.metadata, self.version = metadata, version
            return self._write_end()
        same_end = metadata.last_entry == self.last_add_confirmed
        if (
            metadata.state is LedgerState.CLOSED
            and same_end
            and (metadata.length_bytes in (0, self.length_bytes))
        ):
            return self.metadata_written(metadata, version)
        return self._stop(
            f"another process changed its metadata during the close (state: {metadata.state.value})"
        )

    def fence(self, reason: str) -> Effects:
        """Stop the writer permanently, for example when its metadata session is lost."""
        if self.state in (WriterState.STOPPED, WriterState.CLOSED):
            return NOTHING
        return self._stop(reason)

    def _stop(self, reason: str) -> Effects:
        """Stop the writer with LedgerFenced: the outcome of pending entries is unknown (R7)."""
        self._move(WriterEvent.FENCED)
        self._acks.frozen = True
        ledger_id = self.metadata.ledger_id
        return (Stop(LedgerFenced(f"ledger {ledger_id} accepts no more entries: {reason}")),)

    def _move(self, event: WriterEvent) -> None:
        following = TRANSITIONS.get((self.state, event))
        invariant(
            following is not None,
            "R2",
            f"unexpected event '{event.value}' in state '{self.state.value}'",
        )
        assert following is not None
        self.state = following

    def _compute_targets(self) -> tuple[tuple[Target, ...], ...]:
        ensemble = self.ensemble
        return tuple(
            tuple(
                Target(slot, self._generations[slot], ensemble[slot])
                for slot in slots
                if not self._failed >> slot & 1
            )
            for slots in write_sets(self.metadata.ensemble_size, self.metadata.write_quorum)
        )


def _same_ensemble(one: LedgerMetadata, other: LedgerMetadata) -> bool:
    """Return whether two versions of a ledger's metadata agree on the last fragment.

    Only the fragment's first entry and ensemble are compared.
    """
    last, wanted = one.fragments[-1], other.fragments[-1]
    return (last.first_entry, last.ensemble) == (wanted.first_entry, wanted.ensemble)
