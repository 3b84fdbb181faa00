"""Counts the failed messages of a producer whose errors the program has not seen."""

from __future__ import annotations

from magnetar.errors import MagnetarError


class Failure:
    """An error, and the number of messages whose failure with that error type is unreported."""

    __slots__ = ("error", "unreported")

    def __init__(self, error: MagnetarError) -> None:
        self.error = error
        self.unreported = 0


class Failures:
    """Keeps one entry per error type, however many messages fail."""

    def __init__(self) -> None:
        self._by_type: dict[type[MagnetarError], Failure] = {}

    @property
    def first(self) -> MagnetarError | None:
        """The oldest error that was not reported."""
        return next((one.error for one in self._by_type.values() if one.unreported), None)

    def add(self, error: MagnetarError, messages: int) -> Failure:
        """Count failed messages. Callers decrement the result's count when they report one."""
        failure = self._by_type.get(type(error))
        if failure is None or not failure.unreported:
            self._by_type.pop(type(error), None)
            failure = self._by_type[type(error)] = Failure(error)
        failure.unreported += messages
        return failure

    def raise_first(self) -> None:
        """Raise the oldest unreported error, if any, and treat all failures so far as reported."""
        error = self.first
        self._by_type.clear()
        if error is not None:
            raise error
