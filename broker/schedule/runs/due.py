"""A reference to a scheduled message inside an entry."""

from __future__ import annotations

from typing import NamedTuple

from magnetar.entry import EntryView, SchedulePlace


class Due(NamedTuple):
    """`place` identifies the message; if it is None, the entry's provenance does."""

    view: EntryView
    batch_index: int
    place: SchedulePlace | None

    @property
    def name(self) -> SchedulePlace:
        """The place that identifies the message."""
        if self.place is not None:
            return self.place
        scheduled = self.view.origin(self.batch_index).scheduled
        assert scheduled is not None, "an entry of a run names its messages"
        return scheduled
