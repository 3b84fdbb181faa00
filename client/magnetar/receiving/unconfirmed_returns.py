"""Decides which deliveries would overtake a message that is on its way back to the broker.

The broker keeps sending until it learns of a return, and redelivers in order from then on. Its
confirmation arrives after everything that it sent before. So a later message that arrives before
the confirmation must go back too. That is another return, with a confirmation of its own, because
the broker may have no reason to wait: the first message may have become a dead letter, for example.
"""

from typing import Final

Place = tuple[int, int, int]
"""A message's ledger id, entry id and batch index."""
ALL_KEYS: Final = None
"""Takes the place of a key if all later messages must wait, also those without a key."""

Firsts = dict[str | None, Place]
"""The first returned message of each key."""


class UnconfirmedReturns:
    """The returns of one consumer that later messages must not overtake. It does no I/O."""

    __slots__ = ("_sent", "_unsent")

    def __init__(self) -> None:
        self._unsent: Firsts = {}
        self._sent: dict[int, Firsts] = {}

    def __bool__(self) -> bool:
        return bool(self._unsent or self._sent)

    def add(self, key: str | None, place: Place) -> None:
        """Record a return that the later messages with this key must wait for."""
        self._unsent[key] = min(place, self._unsent.get(key, place))

    def sent(self, request_id: int) -> None:
        """Record that all returns so far were sent, the last ones in the request with this id."""
        if self._unsent:
            self._sent[request_id], self._unsent = self._unsent, {}

    def confirmed(self, request_id: int) -> None:
        self._sent.pop(request_id, None)

    def refuses(self, key: str | None, place: Place) -> bool:
        """Return whether a delivered message must go back. If so, record that return."""
        for held in (ALL_KEYS,) if key is None else (ALL_KEYS, key):
            if self._unsent.get(held, place) < place or any(
                firsts.get(held, place) < place for firsts in self._sent.values()
            ):
                self.add(held, place)
                return True
        return False

    def clear(self) -> None:
        """Forget all returns. On a new connection, the broker redelivers messages in order."""
        self._unsent.clear()
        self._sent.clear()
