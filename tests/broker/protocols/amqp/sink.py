"""A consumer of a queue that refuses chosen deliveries."""

import asyncio

BODIES = [b"a", b"b", b"c", b"d"]


class Sink:
    """Offers `rooms[n]` after n deliveries, but refuses those whose numbers are in `refused`.

    A consumer does that when another one of its channel has just used the global prefetch.
    """

    def __init__(self, rooms: list[int], refused: set[int]) -> None:
        self._rooms, self._refused, self._deliveries = rooms, refused, 0
        self.bodies: list[bytes] = []
        self.has_all = asyncio.Event()

    def credit(self) -> int:
        return self._rooms[min(self._deliveries, len(self._rooms) - 1)]

    def deliver(self, messages, _held) -> int:
        for taken, message in enumerate(messages):
            self._deliveries += 1
            if self._deliveries in self._refused:
                return taken
            self.bodies.append(message.body)
            if len(self.bodies) == len(BODIES):
                self.has_all.set()
        return len(messages)
