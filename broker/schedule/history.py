"""Remembers cancelled and moved messages, for later requests about them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from magnetar.entry import ScheduleMark, SchedulePlace

REMEMBERED: Final = 100_000
"""Maximum number of changes cached in memory after they were written to a run."""
FRESH_BYTES: Final = 250
"""Estimated memory per change."""


Record = tuple[int, int]


class History:
    """The latest mark of each moved message, and None for each cancelled one.

    A change is *fresh* until it is written to a run. Fresh changes are kept with the positions of
    their records, oldest first, as long as a lookup could otherwise find the message's old state.
    """

    def __init__(self) -> None:
        self._changes: dict[SchedulePlace, ScheduleMark | None] = {}
        self._fresh: dict[SchedulePlace, Record] = {}
        self._requested_ms: dict[SchedulePlace, int] = {}
        """The requested time of each move whose mark was raised to the floor."""

    def __len__(self) -> int:
        return len(self._changes)

    def cancelled(self, place: SchedulePlace, record: Record) -> None:
        self._change(place, None, record)

    def moved(
        self,
        place: SchedulePlace,
        mark: ScheduleMark,
        record: Record,
        requested_ms: int | None = None,
    ) -> None:
        self._change(place, mark, record)
        if requested_ms is not None:
            self._requested_ms[place] = requested_ms

    def _change(self, place: SchedulePlace, mark: ScheduleMark | None, record: Record) -> None:
        self._remove(place)
        self._changes[place] = mark
        self._fresh.pop(place, None)
        self._fresh[place] = record

    def _remove(self, place: SchedulePlace) -> None:
        self._changes.pop(place, None)
        self._requested_ms.pop(place, None)

    def was_cancelled(self, place: SchedulePlace) -> bool:
        return self._changes.get(place, _UNCHANGED) is None

    def moved_to(self, place: SchedulePlace) -> ScheduleMark | None:
        return self._changes.get(place)

    def moved_to_ms(self, place: SchedulePlace) -> int | None:
        """Return the time requested by the message's latest move, or None if it was not moved.

        The time is not raised to the floor, which has no meaning in other clusters.
        """
        mark = self.moved_to(place)
        return None if mark is None else self._requested_ms.get(place, mark.due_ms)

    @property
    def size_bytes(self) -> int:
        """The estimated memory of the changes that are not in a run yet."""
        return FRESH_BYTES * len(self._fresh)

    def oldest(self, is_needed: Callable[[SchedulePlace], bool]) -> Record | None:
        """Return the record position of the oldest needed change that is not in a run yet."""
        for place, record in self._fresh.items():
            if is_needed(place):
                return record
        return None

    def take_fresh(
        self, is_needed: Callable[[SchedulePlace], bool]
    ) -> list[tuple[SchedulePlace, ScheduleMark | None]]:
        """Return the changes to write to the next run, sorted by place.

        Call `written` when that run is complete.
        """
        return [(place, self._changes[place]) for place in sorted(self._fresh) if is_needed(place)]

    def written(self, changes: list[tuple[SchedulePlace, ScheduleMark | None]]) -> None:
        """Record that a run contains these changes.

        A message that has changed again since still has to be written.
        """
        for place, mark in changes:
            if self._changes.get(place, _UNCHANGED) == mark:
                self._fresh.pop(place, None)

    def forget(self, is_needed: Callable[[SchedulePlace], bool]) -> None:
        """Drop unneeded unwritten changes, and the written ones beyond `REMEMBERED`."""
        for place in [place for place in self._fresh if not is_needed(place)]:
            del self._fresh[place]
            self._remove(place)
        surplus = len(self._changes) - len(self._fresh) - REMEMBERED
        if surplus > 0:
            old = [place for place in self._changes if place not in self._fresh]
            for place in old[:surplus]:
                self._remove(place)


_UNCHANGED: Final = ScheduleMark(-2, -2)
