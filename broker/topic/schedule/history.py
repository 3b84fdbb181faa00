"""Remembers which delayed messages were cancelled or rescheduled, to answer later requests."""

from collections.abc import Callable
from typing import Final

from magnetar.entry import ScheduleMark, SchedulePlace

REMEMBERED: Final = 100_000
"""Maximum number of cancellations and reschedulings that stay cached after a flush."""
FRESH_BYTES: Final = 250
"""Estimated memory per cancellation or rescheduling that is not flushed yet."""


Record = tuple[int, int]


class ChangeHistory:
    """Remembers the current sort key of each rescheduled message, and None for each cancelled one.

    A change is called *fresh* until it is flushed to a sorted run. A fresh change is kept as long
    as the message's old version is still stored, because it overrides that version.
    """

    def __init__(self) -> None:
        self._changes: dict[SchedulePlace, ScheduleMark | None] = {}
        self._fresh: dict[SchedulePlace, Record] = {}
        self._requested_ms: dict[SchedulePlace, int] = {}
        """The requested delivery times of rescheduled messages.

        A message is listed only if the schedule gave it a later due time than requested.
        """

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
        """Return the delivery time requested in a message's latest rescheduling, or None.

        The local schedule may have assigned a later due time, but replication must send the
        requested time to other clusters.
        """
        mark = self.moved_to(place)
        return None if mark is None else self._requested_ms.get(place, mark.due_ms)

    @property
    def size_bytes(self) -> int:
        """The estimated memory of the changes that are not flushed yet."""
        return FRESH_BYTES * len(self._fresh)

    def oldest(self, is_needed: Callable[[SchedulePlace], bool]) -> Record | None:
        """Return the position of the oldest schedule record whose change is unflushed and still
        needed.
        """
        for place, record in self._fresh.items():
            if is_needed(place):
                return record
        return None

    def take_fresh(
        self, is_needed: Callable[[SchedulePlace], bool]
    ) -> list[tuple[SchedulePlace, ScheduleMark | None]]:
        """Return the unflushed changes that are still needed, sorted by message id.

        Call `written` once they are flushed.
        """
        return [(place, self._changes[place]) for place in sorted(self._fresh) if is_needed(place)]

    def written(self, changes: list[tuple[SchedulePlace, ScheduleMark | None]]) -> None:
        """Record that these changes were flushed.

        If a message has changed again in the meantime, its newer change still counts as unflushed.
        """
        for place, mark in changes:
            if self._changes.get(place, _UNCHANGED) == mark:
                self._fresh.pop(place, None)

    def forget(self, is_needed: Callable[[SchedulePlace], bool]) -> None:
        """Drop the unflushed changes that are no longer needed.

        Also drop the oldest flushed changes, so that at most `REMEMBERED` of them remain.
        """
        for place in [place for place in self._fresh if not is_needed(place)]:
            del self._fresh[place]
            self._remove(place)
        surplus = len(self._changes) - len(self._fresh) - REMEMBERED
        if surplus > 0:
            old = [place for place in self._changes if place not in self._fresh]
            for place in old[:surplus]:
                self._remove(place)


_UNCHANGED: Final = ScheduleMark(-2, -2)
