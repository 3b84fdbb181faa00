"""Delivers messages on time after a clock that ran fast has been set back.

The schedule has then fired up to a mark in the future, and marks only increase. A new message that
is due before that mark is placed just after it, which would be too late. So when its requested time
comes, it is moved to the schedule's current mark, using an ordinary move record.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from magnetar.entry import ScheduleMark, SchedulePlace
from magnetar.errors import MagnetarError

if TYPE_CHECKING:
    from broker.schedule.requests import Requests

LATE_MS: Final = 1_000
"""Minimum lateness for which a message is moved, since small clock corrections are normal."""
MAX_MOVES_PER_GROUP: Final = 256

_log = logging.getLogger(__name__)


class Late(NamedTuple):
    """A message whose mark is later than its requested time, `requested_ms`."""

    requested_ms: int
    mark: ScheduleMark
    place: SchedulePlace


class LateMessages:
    """A queue of late messages, ordered by requested time.

    Some may have been moved or cancelled since they were added.
    """

    def __init__(self) -> None:
        self._heap: list[Late] = []

    @property
    def next_ms(self) -> int | None:
        """The earliest requested time, if any."""
        return self._heap[0].requested_ms if self._heap else None

    def add(self, late: Late) -> None:
        heapq.heappush(self._heap, late)

    def take(self, now_ms: int, limit: int) -> list[Late]:
        """Remove the messages whose requested time has come, and return those that are still late.

        At most `limit` are returned.
        """
        found: list[Late] = []
        while self._heap and self._heap[0].requested_ms <= now_ms and len(found) < limit:
            late = heapq.heappop(self._heap)
            if late.mark.due_ms > now_ms:
                found.append(late)
        return found


class LateMessageMover:
    """Moves late messages at their requested time, in groups.

    `on_moved` is called after each group.
    """

    def __init__(
        self, messages: LateMessages, requests: Requests, on_moved: Callable[[], None]
    ) -> None:
        self._messages = messages
        self._requests = requests
        self._on_moved = on_moved
        self._task: asyncio.Task[None] | None = None

    @property
    def next_ms(self) -> int | None:
        """The time of the next call to `move_due`.

        It is None while a group is being moved, or if no message is late.
        """
        return None if self._task is not None else self._messages.next_ms

    def move_due(self, now_ms: int, blocking: Late | None = None) -> None:
        """Start moving the late messages whose requested time has come.

        If `blocking` is given, that message is moved instead, to just after the current mark.
        """
        if self._task is not None:
            return
        found = [blocking] if blocking else self._messages.take(now_ms, MAX_MOVES_PER_GROUP)
        if found:
            self._task = asyncio.get_running_loop().create_task(self._move(found))

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _move(self, found: list[Late]) -> None:
        try:
            await asyncio.gather(
                *(
                    self._requests.move(one.place, one.requested_ms, only_from=one.mark)
                    for one in found
                )
            )
        except MagnetarError as error:  # unless the topic is closing, they fire late
            _log.warning("cannot move late delayed messages to their requested time: %s", error)
        finally:
            self._task = None
        self._on_moved()
