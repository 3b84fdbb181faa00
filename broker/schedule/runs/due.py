"""A reference to a scheduled message inside an entry."""

from __future__ import annotations

from typing import NamedTuple

from magnetar.entry import EntryView, SchedulePlace


class Due(NamedTuple):
    """A delayed message inside a decoded entry.

    Use the `name` property to get the message's id. It returns the `place` field, or reads the id
    from the entry if `place` is None.
    """

    view: EntryView
    batch_index: int
    place: SchedulePlace | None

    @property
    def name(self) -> SchedulePlace:
        """The id of the delayed message."""
        if self.place is not None:
            return self.place
        scheduled = self.view.origin(self.batch_index).scheduled
        assert scheduled is not None, "a message in a run has no place"
        return scheduled
