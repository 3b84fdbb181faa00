"""Plans the re-replication of a ledger.

These are pure functions, and the caller does the I/O.

Only sealed fragments are changed: all fragments of a closed ledger, and all but the last of an open
one. Only the writer may change the last fragment of an open ledger, and only the recovering process
may change a ledger in recovery.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random

from ledger.distribution import QuorumCoverage, stripe_ends, write_set
from ledger.placement import Placement
from ledger.quorum import Quorums
from ledger.repair.racks import choose_move, movable_fragments
from ledger.repair.roster import Roster
from magnetar.ids import BookieId, EntryId
from metadata.ledgers import Fragment, LedgerMetadata, LedgerState


@dataclass(frozen=True, slots=True)
class Copy:
    """One bookie's share of the entries of one fragment.

    The fragment spans the entry ids from `first` to `last`. An entry belongs to the share if the
    bookie is in the entry's write set.
    """

    bookie: BookieId
    first: int
    last: int
    slot: int
    ensemble_size: int
    write_quorum: int
    stripe_entries: int = 1

    @property
    def tail(self) -> int:
        """The id of this bookie's last entry of the fragment, or less than `first` if it has none.

        Entries are striped over the ensemble, so the fragment's very last entries may belong to
        other bookies.
        """
        ends = stripe_ends(self.last, self.ensemble_size, self.stripe_entries)
        return next(filter(self.includes, ends))

    def includes(self, entry_id: int) -> bool:
        """Return whether the bookie is in the write set of the given entry (R3)."""
        return self.slot in write_set(
            EntryId(entry_id), self.ensemble_size, self.write_quorum, self.stripe_entries
        )

    def next_entry(self, start: int) -> EntryId | None:
        """Return the bookie's first entry id in this fragment that is at least `start`, or None."""
        return next(map(EntryId, filter(self.includes, range(start, self.last + 1))), None)


@dataclass(frozen=True, slots=True)
class Change:
    """A planned repair: the entries to copy, and the ledger metadata to write afterwards."""

    metadata: LedgerMetadata
    copies: tuple[Copy, ...]


Step = Callable[[LedgerMetadata, Roster], Change | None]


def steps(metadata: LedgerMetadata) -> list[Step]:
    """Return the repair steps for the ledger, in order.

    Each step works on the metadata as the previous step left it. If a step fails, the later steps
    still run.
    """
    if metadata.state is LedgerState.IN_RECOVERY:
        return []
    sealed = range(len(metadata.fragments) - (metadata.state is LedgerState.OPEN))
    return [
        *(partial(_replace_bookies, index) for index in sealed),
        *(partial(_clear_mark, index) for index in sealed),
        _widen,
    ]


def rack_move(metadata: LedgerMetadata, roster: Roster) -> Change | None:
    """Plan to move one copy of a sealed fragment out of a rack that it shares."""
    if metadata.state is LedgerState.IN_RECOVERY:
        return None
    for index in movable_fragments(metadata):
        if metadata.state is LedgerState.CLOSED or index < len(metadata.fragments) - 1:
            ensemble = metadata.fragments[index].ensemble
            if move := choose_move(metadata.ledger_id, ensemble, metadata.write_quorum, roster):
                return _replaced(index, metadata, move)
    return None


def must_close(metadata: LedgerMetadata, roster: Roster) -> bool:
    """Return whether the last fragment needs a repair that requires closing the ledger."""
    if metadata.state is LedgerState.CLOSED:
        return False
    last = metadata.fragments[-1]
    all_writable = all(map(roster.is_writable, last.ensemble))
    too_few_bookies = metadata.write_quorum < metadata.wanted_write_quorum
    return (
        (last.under_replicated and all_writable)
        or (too_few_bookies and bool(_spares(metadata, last.ensemble, roster, 1)))
        or bool(_replacements(metadata, last, roster))
    )


def lacks_copies(metadata: LedgerMetadata, roster: Roster) -> bool:
    """Return whether the ledger is under-replicated.

    The answer is based only on the ledger's metadata and on which bookies are running.
    """
    return metadata.is_under_replicated or not metadata.bookies <= roster.running.keys()


def can_fence(metadata: LedgerMetadata, roster: Roster) -> bool:
    """Return whether enough bookies are available to fence the ledger (R8).

    Do not start ledger recovery if this is False. The recovery would fail, but it would still stop
    the ledger's writer. Left running, the writer might replace the failed bookies itself.
    """
    coverage = QuorumCoverage(
        Quorums(metadata.ensemble_size, metadata.write_quorum, metadata.ack_quorum)
    )
    for slot, bookie in enumerate(metadata.fragments[-1].ensemble):
        if bookie in roster.running and not roster.running[bookie].limbo:
            coverage.add_response(slot)
    return coverage.covered


def copies_of(
    metadata: LedgerMetadata, last_entry: int, bookie: BookieId | None = None
) -> list[Copy]:
    """Return the entry ranges that the given bookie must store, one range for each fragment.

    If `bookie` is None, return the ranges of all bookies. `last_entry` is the end of the last
    fragment.
    """
    return [
        copy
        for index in range(len(metadata.fragments))
        for copy in _copies(metadata, index, last_entry)
        if bookie in (None, copy.bookie)
    ]


def _replace_bookies(index: int, metadata: LedgerMetadata, roster: Roster) -> Change | None:
    """Plan to replace a fragment's lost and decommissioning bookies."""
    return _replaced(index, metadata, _replacements(metadata, metadata.fragments[index], roster))


def _replaced(
    index: int, metadata: LedgerMetadata, replacements: dict[BookieId, BookieId]
) -> Change | None:
    fragment = metadata.fragments[index]
    if not replacements:
        return None
    ensemble = tuple(replacements.get(bookie, bookie) for bookie in fragment.ensemble)
    changed = _with_fragment(metadata, index, replace(fragment, ensemble=ensemble))
    copies = _copies(changed, index, changed.last_entry)
    return Change(changed, tuple(copy for copy in copies if copy.bookie not in fragment.ensemble))


def _clear_mark(index: int, metadata: LedgerMetadata, roster: Roster) -> Change | None:
    """Plan to repair a fragment that is flagged as under-replicated, and to clear the flag.

    The flag does not say which bookie lacks entries, so every bookie of the fragment is checked.
    """
    fragment = metadata.fragments[index]
    if not fragment.under_replicated or not all(one in roster.running for one in fragment.ensemble):
        return None
    changed = _with_fragment(metadata, index, replace(fragment, under_replicated=False))
    return Change(changed, _copies(changed, index, changed.last_entry))


def _widen(metadata: LedgerMetadata, roster: Roster) -> Change | None:
    """Plan to raise the write quorum of a ledger that was created with too few bookies.

    In such a ledger every bookie stores every entry, and so will the added bookies. No entry is
    moved, so readers with the old metadata still find every entry.
    """
    size = metadata.ensemble_size
    wanted = metadata.wanted_write_quorum - size
    if metadata.state is not LedgerState.CLOSED or wanted <= 0:
        return None
    spares = [_spares(metadata, one.ensemble, roster, wanted) for one in metadata.fragments]
    added = min(map(len, spares))
    if not added:
        return None
    fragments = tuple(
        replace(fragment, ensemble=(*fragment.ensemble, *more[:added]))
        for fragment, more in zip(metadata.fragments, spares, strict=True)
    )
    changed = replace(
        metadata, ensemble_size=size + added, write_quorum=size + added, fragments=fragments
    )
    copies = copies_of(changed, changed.last_entry)
    return Change(changed, tuple(copy for copy in copies if copy.slot >= size))


def _replacements(
    metadata: LedgerMetadata, fragment: Fragment, roster: Roster
) -> dict[BookieId, BookieId]:
    """Choose replacements for the fragment's bookies that are lost or being decommissioned.

    The result maps each old bookie to its replacement. If there are too few replacements, lost
    bookies are replaced first. A bookie that is being decommissioned can wait, because it still has
    its data.
    """
    going = sorted(
        filter(roster.needs_replacement, fragment.ensemble), key=lambda one: one in roster.running
    )
    if not going:
        return {}
    staying = [bookie for bookie in fragment.ensemble if bookie not in going]
    return dict(zip(going, _spares(metadata, staying, roster, len(going)), strict=False))


def _spares(
    metadata: LedgerMetadata, staying: Sequence[BookieId], roster: Roster, count: int
) -> list[BookieId]:
    """Choose up to `count` bookies to complete an ensemble.

    `staying` holds the bookies that remain in the ensemble. The choice depends only on the ledger
    and the available bookies. So a process that resumes an interrupted repair usually picks the
    same bookies.
    """
    kept = list(map(roster.candidate, staying))
    writable = list(map(roster.candidate, roster.writable))
    placement = Placement(Random(metadata.ledger_id))
    working = [one for one in writable if one.bookie_id not in roster.failing]
    chosen = placement.extend(kept, working, count)
    chosen += placement.extend([*kept, *chosen], writable, count - len(chosen))
    return [candidate.bookie_id for candidate in chosen]


def _copies(metadata: LedgerMetadata, index: int, last_entry: int) -> tuple[Copy, ...]:
    fragment, *later = metadata.fragments[index : index + 2]
    last = later[0].first_entry - 1 if later else last_entry
    sizes = metadata.ensemble_size, metadata.write_quorum, metadata.stripe_entries
    return tuple(
        Copy(bookie, fragment.first_entry, last, slot, *sizes)
        for slot, bookie in enumerate(fragment.ensemble)
    )


def _with_fragment(metadata: LedgerMetadata, index: int, fragment: Fragment) -> LedgerMetadata:
    fragments = metadata.fragments
    return replace(metadata, fragments=(*fragments[:index], fragment, *fragments[index + 1 :]))
