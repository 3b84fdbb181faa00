"""Chooses the bookies of a new ensemble, or replacements.

Copies go to the least used region, and there to the least used rack. Among equals, bookies with
similar free space take turns; otherwise they are drawn in proportion to it. Choices depend only on
the candidates and the given random generator, never on the order of a set.
"""

from __future__ import annotations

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
"""Relative to the median, so that a new, empty disk does not get all writes."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A bookie that accepts entries; an empty rack means that none is configured."""

    bookie_id: BookieId
    rack: str = ""
    """`RACK`, or `/REGION/RACK` as in BookKeeper."""
    free_bytes: int = 0
    """0: unknown."""

    @property
    def region(self) -> str:
        return self.rack.strip("/").partition("/")[0]


class Placement:
    """Chooses bookies. A process has one, so that its ledgers share the turns."""

    def __init__(self, random_: random.Random) -> None:
        self._rotation = random_.randrange(1 << 16)

    def ensemble(self, candidates: Sequence[Candidate], size: int) -> tuple[BookieId, ...]:
        """`size` different bookies; raises NotEnoughBookies."""
        chosen = self.extend((), candidates, size)
        if len(chosen) < size:
            raise NotEnoughBookies(f"found {len(chosen)} writable bookies, but {size} are needed")
        return tuple(candidate.bookie_id for candidate in chosen)

    def extend(
        self, kept: Collection[Candidate], candidates: Sequence[Candidate], count: int
    ) -> list[Candidate]:
        """Up to `count` more bookies in addition to `kept`."""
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
        """Weighted rendezvous hashing: a small change of free space rarely changes the choice."""
        digest = blake2b(f"{self._rotation}/{candidate.bookie_id}".encode(), digest_size=6).digest()
        weight = min(candidate.free_bytes / median_bytes or 1.0, _MAX_WEIGHT)
        return -math.log((int.from_bytes(digest) + 1) / 2**48) / weight


def _crowding(candidate: Candidate, ensemble: Sequence[Candidate]) -> tuple[int, ...]:
    """How often its region and its rack are used, and then how recently: neighbours in an ensemble
    share write sets."""
    if not candidate.rack:
        return 0, 0, -1, -1
    region = [slot for slot, one in enumerate(ensemble) if one.region == candidate.region]
    rack = [slot for slot in region if ensemble[slot].rack == candidate.rack]
    return len(region), len(rack), max(region, default=-1), max(rack, default=-1)
