"""Reports to waiting producers why writes are blocked, such as too few bookies or full disks."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from broker.topic.log.topic_log import TopicLog
from ledger.position import Position

REPORT_AFTER_S: Final = 1.0
"""How long a write must be blocked before the broker notifies producers.

Replacing a failed bookie normally takes less time, so producers are not notified of a routine
replacement.
"""

_log = logging.getLogger(__name__)


class StorageWatch:
    """Checks periodically whether one topic's pending writes are blocked.

    While writes are blocked, each check calls `report` with the reason. When writes resume,
    `report` is called once with an empty string.
    """

    def __init__(
        self, log: TopicLog, pending_bytes: Callable[[], int], report: Callable[[str], None]
    ) -> None:
        self._log = log
        self._pending_bytes = pending_bytes
        self._report = report
        self._timer: asyncio.TimerHandle | None = None
        self.is_watching = False
        """Whether a check is due, so that an append need not call `appended`."""
        self._reported = ""
        self._was_blocked = False
        self._confirmed_before = self._confirmed()

    def _confirmed(self) -> tuple[Position, Position]:
        return self._log.managed.last_confirmed, self._log.managed.schedule.last_confirmed

    def appended(self) -> None:
        """Start the periodic check for blocked writes. Call this after an append."""
        if not self.is_watching:
            self.is_watching = True
            self._confirmed_before = self._confirmed()
            self._timer = asyncio.get_running_loop().call_later(REPORT_AFTER_S, self._check)

    def _check(self) -> None:
        self._timer = None
        self.is_watching = False
        reason = self._log.managed.blocked_reason or ""
        is_new = bool(reason) and not self._was_blocked
        self._was_blocked = bool(reason)
        if is_new and self._confirmed() != self._confirmed_before:
            self.appended()  # the failure may be a moment old
            return
        name = self._log.managed.record.name
        if reason and not self._reported:
            _log.warning("%s: messages wait to be stored: %s", name, reason)
        elif self._reported and not reason:
            _log.warning("%s: messages are stored again", name)
        if reason or self._reported:
            self._report(reason)
        self._reported = reason
        if reason or self._pending_bytes():
            self.appended()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
