"""Chooses the bookies for a new ensemble, and replacements for failed ones.

Each copy goes to the least used region, and within it to the least used rack. Ties are broken
round-robin if the bookies have similar free space, and otherwise at random, weighted by free space.
A choice depends only on the candidates and the given random generator, never on set order.
"""

import math
import random
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from magnetar.errors import NotEnoughBookies
from magnetar.ids import BookieId

_SIMILAR_RATIO: Final = 1.5
_MAX_WEIGHT: Final = 3.0
"""The cap on a bookie's placement weight, which is its free space divided by the median.

Without the cap, a bookie with an empty disk would get nearly all new ledgers.
"""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A bookie that may be chosen for an ensemble."""

    bookie_id: BookieId
    rack: str = ""
    """The location as `RACK` or, as in BookKeeper, `/REGION/RACK`. Empty if not configured."""
    free_bytes: int = 0
    """The free disk space, or 0 if it is unknown."""

    @property
    def region(self) -> str:
        return region_of(self.rack)


def region_of(rack: str) -> str:
    return rack.strip("/").partition("/")[0]


class Placement:
    """A rack-aware placement policy.

    All ledgers of a process share one instance, so that its round-robin order spreads them evenly.
    """

    def __init__(self, random_: random.Random) -> None:
        self._rotation = random_.randrange(1 << 16)

    def ensemble(self, candidates: Sequence[Candidate], size: int) -> tuple[BookieId, ...]:
        """Choose `size` different bookies. Raises NotEnoughBookies."""
        chosen = self.extend((), candidates, size)
        if len(chosen) < size:
            raise NotEnoughBookies(f"found {len(chosen)} writable bookies, but {size} are needed")
        return tuple(candidate.bookie_id for candidate in chosen)

    def extend(
        self, kept: Collection[Candidate], candidates: Sequence[Candidate], count: int
    ) -> list[Candidate]:
        """Choose up to `count` more bookies for a partial ensemble, and return only the additions.

        `kept` holds the bookies that are already in the ensemble.
        """
        taken = {candidate.bookie_id for candidate in kept}
        rest = self._in_order([one for one in candidates if one.bookie_id not in taken])
        ensemble = [*kept]
        for _ in range(min(count, len(rest))):
            ensemble.append(min(rest, key=lambda one: _crowding(one, ensemble)))
            rest.remove(ensemble[-1])
        self._rotation += 1
        return ensemble[len(kept) :]

    def _in_order(self, candidates: list[Candidate]) -> list[Candidate]:
        known = sorted(one.free_bytes for one in candidates if one.free_bytes)
        if known and known[-1] > known[0] * _SIMILAR_RATIO:
            median = known[(len(known) - 1) // 2]
            return sorted(candidates, key=lambda one: self._draw(one, median))
        ring = sorted(candidates, key=lambda one: one.bookie_id)
        start = self._rotation % (len(ring) or 1)
        return ring[start:] + ring[:start]

    def _draw(self, candidate: Candidate, median_bytes: int) -> float:
        """Return the candidate's sort key for a random choice that is weighted by free space.

        The key is computed as in rendezvous hashing, so a small change in free space rarely changes
        the order of the candidates.
        """
        digest = blake2b(f"{self._rotation}/{candidate.bookie_id}".encode(), digest_size=6).digest()
        weight = min(candidate.free_bytes / median_bytes or 1.0, _MAX_WEIGHT)
        return -math.log((int.from_bytes(digest) + 1) / 2**48) / weight


def _crowding(candidate: Candidate, ensemble: Sequence[Candidate]) -> tuple[int, ...]:
    """Return a sort key that is lowest for the candidate that best spreads the ensemble over racks.

    Regions and racks with fewer of the ensemble's bookies come first. Ties go to the one that was
    chosen longest ago. That separates neighbors in the ensemble, which store copies of the same
    entries.
    """
    if not candidate.rack:
        return 0, 0, -1, -1
    region = [slot for slot, one in enumerate(ensemble) if one.region == candidate.region]
    rack = [slot for slot in region if ensemble[slot].rack == candidate.rack]
    return len(region), len(rack), max(region, default=-1), max(rack, default=-1)
