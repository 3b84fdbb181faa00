"""A reference to a scheduled message inside an entry."""

from typing import NamedTuple

from magnetar.entry import EntryView, SchedulePlace


class Due(NamedTuple):
    """A reference to a delayed message inside a decoded entry.

    Get the message's id from the `name` property. The `place` field also holds the id, but is None
    if the id must be read from the entry.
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
