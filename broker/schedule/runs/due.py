"""A reference to a scheduled message inside an entry."""

from __future__ import annotations

from typing import NamedTuple

from magnetar.entry import EntryView, SchedulePlace


class Due(NamedTuple):
    """A scheduled message inside a decoded entry.

    `place` identifies the message. If it is None, the place is taken from the entry's provenance.
    """

    view: EntryView
    batch_index: int
    place: SchedulePlace | None

    @property
    def name(self) -> SchedulePlace:
        """The place that identifies the message."""
        if self.place is not None:
            return self.place
        scheduled = self.view.origin(self.batch_index).scheduled
        assert scheduled is not None, "a message in a run has no place"
        return scheduled
