"""Reports to waiting producers why writes are blocked, such as too few bookies or full disks."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from broker.log.topic_log import TopicLog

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
        self._reported = ""

    def appended(self) -> None:
        """Start the periodic check for blocked writes. Call this after each append."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REPORT_AFTER_S, self._check)

    def _check(self) -> None:
        self._timer = None
        reason = self._log.managed.blocked_reason or ""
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
