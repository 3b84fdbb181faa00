"""Delivers delayed messages on time after the clock has jumped backwards.

The schedule delivers in order of due time. After the jump, delivery has already advanced to a time
that now lies in the future. A new message cannot be inserted before that point, so it gets a due
time later than requested. When the requested time comes, this module reschedules the message to the
front of the schedule, using an ordinary `Moved` record.
"""

import asyncio
import heapq
import logging
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from magnetar.entry import ScheduleMark, SchedulePlace
from magnetar.errors import MagnetarError

LATE_MS: Final = 1_000
"""How far a due time must exceed the requested time for the message to be rescheduled.

Smaller backward jumps of the clock are ignored.
"""
MAX_MOVES_PER_GROUP: Final = 256

_log = logging.getLogger(__name__)


class Late(NamedTuple):
    """A delayed message whose due time in the schedule is later than the requested time."""

    requested_ms: int
    mark: ScheduleMark
    place: SchedulePlace


class LateMessages:
    """A queue of messages whose due time is later than requested, ordered by requested time.

    A queued message may have been rescheduled or cancelled since it was added.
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
        """Remove and return at most `limit` messages whose requested delivery time has come.

        If the due time assigned by the schedule has also come, the message needs no rescheduling.
        It is then removed but not returned.
        """
        found: list[Late] = []
        while self._heap and self._heap[0].requested_ms <= now_ms and len(found) < limit:
            late = heapq.heappop(self._heap)
            if late.mark.due_ms > now_ms:
                found.append(late)
        return found


class LateMessageMover:
    """Reschedules messages whose due time is later than requested, once the requested time comes.

    Messages are handled in groups, and `on_moved` is called after each group.
    """

    def __init__(
        self,
        messages: LateMessages,
        move: Callable[[Late], Awaitable[None]],
        on_moved: Callable[[], None],
    ) -> None:
        self._messages = messages
        self._move_one = move
        self._on_moved = on_moved
        self._task: asyncio.Task[None] | None = None

    @property
    def next_ms(self) -> int | None:
        """The time at which `move_due` should be called next.

        The value is None if the queue is empty or messages are being rescheduled right now.
        """
        return None if self._task is not None else self._messages.next_ms

    def move_due(self, now_ms: int, blocking: Late | None = None) -> None:
        """Start rescheduling the queued messages whose requested time has come.

        If `blocking` is given, only that message is rescheduled. It is at the front of the schedule
        but not due yet, so it holds up the due messages behind it.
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
            await asyncio.gather(*map(self._move_one, found))
        except MagnetarError as error:  # unless the topic is closing, they fire late
            _log.warning("cannot move late delayed messages to their requested time: %s", error)
        finally:
            self._task = None
        self._on_moved()
