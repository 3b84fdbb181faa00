"""Remembers the objects that topics name and that the sweeps do not find (O9)."""

import logging
from collections.abc import Iterable
from typing import NamedTuple

from magnetar.runtime.clock import Clock

_log = logging.getLogger(__name__)


class MissingObject(NamedTuple):
    """An object that a listing lacks, or has with another size."""

    topic: str
    key: str
    on_bookies: bool


class MissingObjects:
    """Confirms an absence by a later sweep, because a listing lacks the uploads that follow it."""

    def __init__(self, clock: Clock, confirm_after_s: float) -> None:
        self._clock = clock
        self._confirm_after_s = confirm_after_s
        self._since_s: dict[str, float] = {}
        self.confirmed: list[MissingObject] = []

    @property
    def is_empty(self) -> bool:
        """Whether the last sweep has found every object."""
        return not self._since_s

    def update(self, missing: Iterable[MissingObject]) -> None:
        """Take the result of a sweep."""
        now_s = self._clock.monotonic_s()
        before = self._since_s
        self._since_s = {}
        confirmed = []
        for item in missing:
            self._since_s[item.key] = before.get(item.key, now_s)
            if item.key in before and now_s - before[item.key] >= self._confirm_after_s:
                confirmed.append(item)
        if confirmed and confirmed != self.confirmed:
            _log.warning(
                "objects of offloaded ledgers are missing or have the wrong size: %d, such as %s"
                " of %s; run `magnetar doctor`",
                len(confirmed),
                confirmed[0].key,
                confirmed[0].topic,
            )
        self.confirmed = confirmed
