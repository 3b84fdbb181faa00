"""Where every call of administration begins, whichever protocol it came by."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from magnetar.errors import NotOwner


class CallLimiter:
    """`limit` is the number of calls in progress at a time, over all protocols."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._calls = 0

    @contextmanager
    def call(self) -> Iterator[None]:
        """For as long as the call lasts. Who may make it is for `Broker.permit` to decide. Raises
        NotOwner at the limit."""
        if self._calls >= self._limit:
            raise NotOwner(
                f"limit of administration calls reached ({self._limit:,} per broker; setting"
                " administration.calls); try another broker"
            )
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
