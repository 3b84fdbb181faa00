"""The keys whose later messages wait for a failed one, until the broker knows about the failure.

The broker holds such a key from when it hears of the failure. What it had sent before may still
arrive; that is given back, so that it comes again behind the message that failed. The answer to
the request that tells of the failure comes behind everything sent before it was known.
"""

from __future__ import annotations

Place = tuple[int, int, int]
"""Ledger, entry, index in the batch."""


class FailedKeys:
    """Positions of failed messages by key, without I/O."""

    __slots__ = ("_failed", "_sent", "_unsent")

    def __init__(self) -> None:
        self._failed: dict[str, set[Place]] = {}
        self._unsent: list[tuple[str, Place]] = []
        self._sent: dict[int, list[tuple[str, Place]]] = {}

    def __bool__(self) -> bool:
        return bool(self._failed)

    def add(self, key: str, place: Place) -> None:
        """Record that a message with this key failed."""
        self._failed.setdefault(key, set()).add(place)
        self._unsent.append((key, place))

    def sent(self, request_id: int) -> None:
        """Record that this request tells the broker about all failures so far."""
        if self._unsent:
            self._sent[request_id], self._unsent = self._unsent, []

    def confirmed(self, request_id: int) -> None:
        """Forget the failures that the broker now knows about."""
        for key, place in self._sent.pop(request_id, ()):
            self._forget(key, place)

    def refuses(self, key: str | None, place: Place) -> bool:
        """Whether the message must wait. The failed message itself never does."""
        failed = self._failed.get(key) if key is not None else None
        if key is None or failed is None:
            return False
        if place in failed:
            self._forget(key, place)
            return False
        return place > min(failed)

    def clear(self) -> None:
        """Forget all failures, since a new connection delivers everything in order."""
        self._failed.clear()
        self._unsent.clear()
        self._sent.clear()

    def _forget(self, key: str, place: Place) -> None:
        failed = self._failed.get(key)
        if failed is not None:
            failed.discard(place)
            if not failed:
                del self._failed[key]
