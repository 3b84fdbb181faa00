"""Delayed messages with schedule keys, which all clusters replace at the same time (N2).

They wait through the faults and the restore. One cluster then finds each by its key and makes it
due, so the logs show which message each cluster has kept.
"""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.config import FIRST_SEED_WITH_KEYS

if TYPE_CHECKING:
    from tests.sim.sites.record import Sent

SHARE = 0.25
VERSIONS_AHEAD_MS = 100
"""A version exceeds the clock by a millisecond for each replacement in the same millisecond."""


class Timers:
    def __init__(self, seed: int) -> None:
        self._chance = random.Random(f"{seed}/schedule keys")
        count = self._chance.choice((0, 4, 20, 40)) if seed >= FIRST_SEED_WITH_KEYS else 0
        self.keys = [f"k{number}" for number in range(count)]
        self.is_restore_marked = count > 0 and random.Random(f"{seed}/marked").random() < 0.5
        """Only a cluster that knows of its restore asks for the replacements that it lost (G15)."""
        self.are_paused = False
        """Whether a restore that is not marked will undo what is published now."""
        self.are_released = False
        self.waiting: dict[str, int] = {}
        """The number of messages with keys in each cluster's last listing."""

    def draw_batch(self) -> list[str]:
        """Return the keys of the next batch, or none if it is an ordinary one."""
        chance = self._chance
        if not self.keys or self.are_paused or self.are_released or chance.random() >= SHARE:
            return []
        return chance.choices(self.keys, k=chance.randrange(1, 5))

    def check(self, sent: list[Sent], delivered: set[int]) -> Iterator[str]:
        """Yield the violations, given the numbers of the messages that are in any log."""
        for key in self.keys:
            confirmed = [one for one in sent if one.key == key and one.acknowledged_ms]
            kept = [one for one in sent if one.key == key and one.number in delivered]
            if len(kept) > 1 or (confirmed and not kept):
                yield f"N2 key {key} has delivered {len(kept)} messages: {kept[:2]}"
            elif kept and (newer := [one for one in confirmed if _is_before(kept[0], one)]):
                yield f"N2 {kept[0]} was delivered instead of {newer[-1]}"


def _is_before(one: Sent, other: Sent) -> bool:
    if one.origin == other.origin:
        return one.number < other.number
    return 0 < one.acknowledged_ms < other.sent_ms - VERSIONS_AHEAD_MS
