"""Finds copies that share a rack although another rack could have one, and chooses what to move.

A move must put entries in more racks, and also spread the ensemble more evenly by the measure that
`ledger.placement` minimizes. So moving ends, and a newly placed ensemble needs no move.
"""

from collections import Counter
from functools import lru_cache
from random import Random
from typing import Final, NamedTuple

from ledger.distribution import write_sets
from ledger.placement import Placement, region_of
from ledger.repair.roster import Roster
from magnetar.ids import BookieId, LedgerId
from metadata.ledgers import LedgerMetadata, LedgerState

_REMEMBERED_PATTERNS: Final = 4_096

Ensemble = tuple[BookieId, ...]
_Racks = tuple[str, ...]


class Layout(NamedTuple):
    """The ensembles of a ledger's movable fragments. Many ledgers have the same."""

    write_quorum: int = 0
    ensembles: tuple[Ensemble, ...] = ()

    @classmethod
    def of(cls, metadata: LedgerMetadata) -> Layout:
        ensembles = {metadata.fragments[index].ensemble for index in movable_fragments(metadata)}
        return cls(metadata.write_quorum, tuple(sorted(ensembles)))

    def is_misplaced(self, roster: Roster) -> bool:
        """Return whether a copy should move to another rack."""
        return any(_moves(ensemble, self.write_quorum, roster) for ensemble in self.ensembles)


def movable_fragments(metadata: LedgerMetadata) -> list[int]:
    """Return the indexes of the fragments that may have entries, and lack no copy.

    This leaves out a ledger that is being restored, which is recorded as closed and empty.
    """
    return [
        index
        for index, fragment in enumerate(metadata.fragments)
        if not fragment.under_replicated
        and (
            metadata.state is not LedgerState.CLOSED or fragment.first_entry <= metadata.last_entry
        )
    ]


def choose_move(
    ledger_id: LedgerId, ensemble: Ensemble, write_quorum: int, roster: Roster
) -> dict[BookieId, BookieId]:
    """Map the one bookie whose copy should move to its replacement, or return an empty mapping."""
    moves = _moves(ensemble, write_quorum, roster)
    if not moves:
        return {}
    slot, rack = moves[ledger_id % len(moves)]
    spares = [name for name in _spares(ensemble, roster) if roster.running[name].rack == rack]
    working = [name for name in spares if name not in roster.failing]
    candidates = [*map(roster.candidate, working or spares)]
    (chosen,) = Placement(Random(ledger_id)).ensemble(candidates, size=1)
    return {ensemble[slot]: chosen}


def _moves(ensemble: Ensemble, write_quorum: int, roster: Roster) -> list[tuple[int, str]]:
    running = roster.running
    racks = tuple(running[name].rack if name in running else "" for name in ensemble)
    if not all(racks) or len(set(racks)) == len(racks):
        return []  # a bookie that is down or has no rack may be anywhere
    spare_racks = {running[name].rack for name in _spares(ensemble, roster)}
    return _best_moves(racks, write_quorum, tuple(sorted(spare_racks)))


def _spares(ensemble: Ensemble, roster: Roster) -> list[BookieId]:
    return [
        name
        for name, bookie in roster.running.items()
        if bookie.rack and not bookie.limbo and name not in ensemble and roster.is_writable(name)
    ]


@lru_cache(_REMEMBERED_PATTERNS)
def _best_moves(racks: _Racks, write_quorum: int, spare_racks: _Racks) -> list[tuple[int, str]]:
    """Return the equally good moves, each as an index of the ensemble and its new rack."""
    crowding = _crowding(racks)
    reach = _reach(racks, write_quorum)
    moves: dict[tuple[int, ...], list[tuple[int, str]]] = {}
    for slot in range(len(racks)):
        for rack in spare_racks:
            after = (*racks[:slot], rack, *racks[slot + 1 :])
            if _crowding(after) < crowding and (gain := _reach(after, write_quorum) - reach) > 0:
                moves.setdefault((*_crowding(after), -gain), []).append((slot, rack))
    return moves[min(moves)] if moves else []


def _crowding(racks: _Racks) -> tuple[int, ...]:
    """Return how unevenly the ensemble is spread over regions, and over racks."""
    return tuple(
        sum(count * count for count in Counter(places).values())
        for places in (map(region_of, racks), racks)
    )


def _reach(racks: _Racks, write_quorum: int) -> int:
    """Return the number of racks in each write set, summed."""
    return sum(
        len({racks[slot] for slot in slots}) for slots in write_sets(len(racks), write_quorum)
    )
