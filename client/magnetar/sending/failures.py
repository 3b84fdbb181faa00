"""Counts a producer's failed messages until the application has seen their errors."""

from magnetar.errors import MagnetarError


class Failure:
    """An error, and the number of failed messages that the application has not been told about.

    All messages that fail with the same type of error share one `Failure`.
    """

    __slots__ = ("error", "unreported")

    def __init__(self, error: MagnetarError) -> None:
        self.error = error
        self.unreported = 0


class Failures:
    """A producer's unreported failures. To bound memory, only one error of each type is kept."""

    def __init__(self) -> None:
        self._by_type: dict[type[MagnetarError], Failure] = {}

    @property
    def first(self) -> MagnetarError | None:
        """The oldest error that the application has not seen, or None."""
        return next((one.error for one in self._by_type.values() if one.unreported), None)

    def add(self, error: MagnetarError, messages: int) -> Failure:
        """Record that a number of messages failed, and return the `Failure` that counts them.

        The caller must decrement `Failure.unreported` when the application sees a message's error.
        """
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
