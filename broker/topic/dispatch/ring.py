"""Round-robin among the consumers that share a subscription."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

C = TypeVar("C", bound=Hashable)


class Ring(Generic[C]):
    """The consumers that may be able to take messages, in round-robin order.

    A full consumer is removed when its turn comes, so that later rounds do not check it. `offer`
    adds the consumer again at the back. The order never changes otherwise, so each consumer gets
    one turn per round.
    """

    __slots__ = ("_turns",)

    def __init__(self) -> None:
        self._turns: OrderedDict[C, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._turns)

    def __contains__(self, consumer: C) -> bool:
        return consumer in self._turns

    def offer(self, consumer: C) -> None:
        """Add a consumer at the back, unless it is already in the ring."""
        if consumer not in self._turns:
            self._turns[consumer] = None

    def leave(self, consumer: C) -> None:
        self._turns.pop(consumer, None)

    def first(self, has_capacity: Callable[[C], bool]) -> C | None:
        """Return the first consumer that has capacity. Skipped consumers leave the ring."""
        turns = self._turns
        while turns:
            consumer = next(iter(turns))
            if has_capacity(consumer):
                return consumer
            del turns[consumer]
        return None

    def served(self, consumer: C) -> None:
        """Move a consumer to the back."""
        if consumer in self._turns:
            self._turns.move_to_end(consumer)
