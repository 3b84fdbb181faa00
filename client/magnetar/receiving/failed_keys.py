"""Blocks the key of a failed message until the broker has confirmed the negative acknowledgement.

Once the broker learns of the failure, it stops sending messages with that key. Some messages with
the key may already be in transit. The consumer returns them to the broker, to be redelivered after
the failed message. The broker's confirmation arrives after every message that was in transit, so
the consumer can then unblock the key.
"""

from __future__ import annotations

Place = tuple[int, int, int]
"""A message's ledger id, entry id and batch index."""


class FailedKeys:
    """Tracks the positions of failed messages by key, so that later messages cannot overtake them.

    This class does no I/O.
    """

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
        """Record that all failures so far were sent to the broker in the request with this id."""
        if self._unsent:
            self._sent[request_id], self._unsent = self._unsent, []

    def confirmed(self, request_id: int) -> None:
        """Forget the failures that this request reported, because the broker has confirmed them.

        From now on, the broker itself holds back later messages with the same keys.
        """
        for key, place in self._sent.pop(request_id, ()):
            self._forget(key, place)

    def refuses(self, key: str | None, place: Place) -> bool:
        """Return whether a message must wait for an earlier failed message with the same key."""
        failed = self._failed.get(key) if key is not None else None
        if key is None or failed is None:
            return False
        if place in failed:
            self._forget(key, place)
            return False
        return place > min(failed)

    def clear(self) -> None:
        """Forget all failures. Call this when the connection is replaced.

        On a new connection the broker redelivers messages in order, so no key needs to be blocked.
        """
        self._failed.clear()
        self._unsent.clear()
        self._sent.clear()

    def _forget(self, key: str, place: Place) -> None:
        failed = self._failed.get(key)
        if failed is not None:
            failed.discard(place)
            if not failed:
                del self._failed[key]
