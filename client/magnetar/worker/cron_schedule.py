"""The times at which a cron expression ticks in a time zone. This module does no I/O."""

from __future__ import annotations

from bisect import bisect_right
from datetime import datetime
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from magnetar.errors import InvalidArgument


class CronSchedule:
    """Ticks and all other times are whole seconds since the epoch."""

    def __init__(self, expression: str, zone: str) -> None:
        try:
            self.zone = ZoneInfo(zone)
        except (ZoneInfoNotFoundError, OSError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"unknown time zone {zone!r}; use a name such as 'Europe/Paris' or 'UTC'"
            ) from error
        try:
            if not isinstance(expression, str):
                raise CronSimError("it is no string")
            parsed = CronSim(expression, self.local(0))
            next(parsed)
        except (CronSimError, StopIteration, ValueError) as error:
            raise InvalidArgument(
                f"invalid cron expression {expression!r}: {str(error).lower() or 'it never ticks'};"
                " write minute, hour, day of month, month and day of week, as in '0 2 * * *'"
            ) from error
        # cronsim allows for summer time only with five fields, so the seconds are added here.
        self._seconds = sorted(parsed.seconds)
        self._minutes = " ".join(parsed.parts[1:])
        self.text = f"{' '.join(expression.split())} {zone}"

    def local(self, time_s: int) -> datetime:
        return datetime.fromtimestamp(time_s, self.zone)

    def next_after(self, time_s: int) -> int:
        minutes = CronSim(self._minutes, self.local(time_s - time_s % 60 - 1))
        ticks = (int(minute.timestamp()) + one for minute in minutes for one in self._seconds)
        return next(tick for tick in ticks if tick > time_s)

    def latest(self, after_s: int, now_s: int) -> int | None:
        """Return the last tick after `after_s` and up to `now_s`, or None if there is none."""
        first = self.next_after(after_s)
        if first > now_s:
            return None
        # cronsim's backward search misses a tick while the clocks repeat its hour.
        return first + bisect_right(range(first, now_s + 1), now_s, key=self.next_after)
