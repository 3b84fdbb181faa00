"""Reads a range of entries, as a state machine without I/O.

An entry is requested from the bookies of its write set, one after the other, until one returns it.
The caller can ask the next one early, with `speculate`.

If the ensemble is larger than the write quorum, a bookie has only a *run* of up to Qw consecutive
stripes, and a read ends with that run. If many runs fit into the read, it is *scattered* instead: a
few bookies that cover all write sets each get one request, for their stripes of the whole range.

A failed read gives EntryNotFound if the whole write set reports the entry as absent, and
EntryUnknown otherwise (R16). The caller must limit the range to confirmed entries (R15).
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledger.distribution import write_set
from ledger.invariant import invariant
from ledger.wire import NEGATIVES, LedgerEntry, ReadReply, ReadRequest, Status, StripeFilter
from magnetar.errors import EntryDamaged, EntryNotFound, EntryUnknown, LedgerError, LedgerNotFound
from magnetar.ids import BookieId, EntryId
from metadata.ledgers import LedgerMetadata

SHARE_MARGIN: Final = 1.5
"""A bookie may return this many times its share of the bytes of a scattered read."""
ROTATIONS_PER_SHIFT: Final = 8
"""After this many rotations through the ensemble, a run is cut after one stripe.

If Qw divides E, the same few bookies would otherwise serve all runs.
"""
LOST: Final = (EntryDamaged, EntryNotFound, LedgerNotFound)
"""The read errors that mean that an entry is lost, and not merely unavailable."""


@dataclass(slots=True)
class _Part:
    """The entries of the range that have the write set `slots`, and the progress of their read."""

    first: EntryId
    slots: tuple[int, ...]
    tried: list[int] = field(default_factory=list)
    pending: int = 0
    is_read: bool = False

    def can_ask(self, slot: int) -> bool:
        return slot in self.slots and slot not in self.tried


class BookieRead(NamedTuple):
    """A request to one bookie. Pass it to `RangeRead.on_reply` with the reply."""

    bookie: BookieId
    request: ReadRequest
    parts: Sequence[_Part]


class RangeRead:
    """Reads one range of one ledger, up to the end of its first fragment.

    `fitting_entries` is an estimate of how many entries fit into `max_bytes`. In all methods, the
    bookies in `suspects` are tried last.
    """

    def __init__(
        self,
        metadata: LedgerMetadata,
        first_entry: EntryId,
        last_entry: EntryId,
        max_entries: int,
        max_bytes: int,
        fitting_entries: int = 0,
    ) -> None:
        invariant(
            0 <= first_entry <= last_entry,
            "R15",
            "the range starts below 0 or after its last entry",
        )
        self._metadata = metadata
        self._max_bytes = max_bytes
        self._first = first_entry
        self._end = min(last_entry + 1, first_entry + max(1, max_entries))
        for fragment in metadata.fragments:
            if first_entry < fragment.first_entry < self._end:
                self._end = fragment.first_entry
        self.ensemble = metadata.fragment_for(first_entry).ensemble
        self._parts = [self._part_from(first_entry)]
        if metadata.is_striped:
            self._scatter(min(self._end - first_entry, fitting_entries))
        self._found: dict[int, LedgerEntry] = {}
        self._negatives = 0
        self._damaged = 0

    def _part_from(self, first: EntryId) -> _Part:
        metadata = self._metadata
        slots = write_set(
            first, metadata.ensemble_size, metadata.write_quorum, metadata.stripe_entries
        )
        return _Part(first, slots)

    def _scatter(self, entries: int) -> None:
        """Split the range by write set, if that takes fewer requests than reading its runs."""
        length = self._metadata.stripe_entries
        size = self._metadata.ensemble_size
        if entries >= (size + self._metadata.write_quorum) * length:
            self._end = self._first + entries
            start = self._first - self._first % length
            self._parts += [self._part_from(EntryId(start + at * length)) for at in range(1, size)]

    def begin(self, suspects: Collection[BookieId] = ()) -> list[BookieRead]:
        """Return the first requests."""
        return self._ask(self._parts, suspects)

    def can_speculate(self, without: Collection[BookieId] = ()) -> bool:
        """Return whether a bookie that has not been asked has entries that are still missing."""
        return any(
            part.can_ask(slot) and self.ensemble[slot] not in without
            for part in self._parts
            if not part.is_read
            for slot in part.slots
        )

    def speculate(self, suspects: Collection[BookieId] = ()) -> list[BookieRead]:
        """Return requests for another copy of what is missing. Earlier requests stay valid."""
        return self._ask([part for part in self._parts if not part.is_read], suspects)

    def _ask(self, parts: Sequence[_Part], suspects: Collection[BookieId]) -> list[BookieRead]:
        reads: list[BookieRead] = []
        while parts:
            slot = self._next_slot(parts[0], suspects)
            if slot is None:
                parts = parts[1:]
                continue
            served = [part for part in parts if part.can_ask(slot)]
            parts = [part for part in parts if not part.can_ask(slot)]
            for part in served:
                part.tried.append(slot)
                part.pending += 1
            reads.append(BookieRead(self.ensemble[slot], self._request(slot, served), served))
        return reads

    def _next_slot(self, part: _Part, suspects: Collection[BookieId]) -> int | None:
        # The last bookie of a write set has the most of the following stripes.
        untried = [slot for slot in reversed(part.slots) if slot not in part.tried]
        for slot in untried:
            if self.ensemble[slot] not in suspects:
                return slot
        return untried[0] if untried else None

    def _request(self, slot: int, parts: Sequence[_Part]) -> ReadRequest:
        metadata = self._metadata
        first = parts[0].first
        if len(self._parts) == 1:
            end = min(self._end, self._run_end(slot)) if metadata.is_striped else self._end
            return ReadRequest(metadata.ledger_id, first, end - first, self._max_bytes)
        share = min(1.0, SHARE_MARGIN * len(parts) / len(self._parts))
        return ReadRequest(
            metadata.ledger_id,
            first,
            max_entries=self._end - first,
            max_bytes=int(share * self._max_bytes),
            stripes=StripeFilter(
                stripe_entries=metadata.stripe_entries,
                ensemble_size=metadata.ensemble_size,
                mask=sum(1 << part.slots[0] for part in parts),
            ),
        )

    def _run_end(self, slot: int) -> int:
        length = self._metadata.stripe_entries
        stripe = self._first // length
        period = ROTATIONS_PER_SHIFT * self._metadata.ensemble_size + 1
        stripes = min(self._parts[0].slots.index(slot) + 1, period - stripe % period)
        return (stripe + stripes) * length

    def on_reply(
        self, read: BookieRead, reply: ReadReply, suspects: Collection[BookieId] = ()
    ) -> list[BookieRead]:
        """Process a bookie's reply, and return the next requests to send."""
        first = read.request.first_entry_id
        has_entries = bool(reply.entries) and reply.entries[0].entry_id == first
        for part in read.parts:
            part.pending -= 1
            part.is_read |= has_entries
        if has_entries:
            self._found.update({entry.entry_id: entry for entry in reply.entries})
            return []
        if first == self._first:  # a status describes only the first entry of its request
            self._negatives += reply.status in NEGATIVES
            self._damaged += reply.status is Status.DAMAGED
        return self._ask([part for part in read.parts if not part.is_read], suspects)

    @property
    def finished(self) -> bool:
        """Whether `result` can be called. Requests that it does not need may still be pending."""
        for part in self._parts:
            if not part.is_read:
                return not part.pending
        return True

    @property
    def received_bytes(self) -> int:
        """The size of the distinct entries that arrived, including those that `result` drops."""
        return sum([len(entry.body) for entry in self._found.values()])

    def result(self) -> list[LedgerEntry]:
        """Return the consecutive entries that were read, at least one.

        Raises EntryNotFound or EntryUnknown.
        """
        found: list[LedgerEntry] = []
        size_bytes = 0
        for entry in map(self._found.get, range(self._first, self._end)):
            if entry is None:
                break
            size_bytes += len(entry.body)
            if found and size_bytes > self._max_bytes:
                break
            found.append(entry)
        if not found:
            raise self._failure()
        return found

    def _failure(self) -> LedgerError:
        place = f"entry {self._first} of ledger {self._metadata.ledger_id}"
        tried = ", ".join(self.ensemble[slot] for slot in self._parts[0].tried)
        if self._negatives == self._metadata.write_quorum:
            return EntryNotFound(f"{place} was not found on any of its bookies: {tried}")
        if self._negatives + self._damaged == self._metadata.write_quorum:
            return EntryDamaged(f"{place} is damaged on {tried}, and there is no intact copy")
        return EntryUnknown(f"cannot read {place} from any of its bookies: {tried}")
