"""Tickets for messages that were sent to several partitions."""

from collections.abc import Iterator, Sequence
from typing import override

from magnetar.sending.ticket import MessageRange, Ticket, Tickets


class PartitionedTickets(Tickets):
    """Combines the tickets of several partitions, in the order in which the messages were given."""

    __slots__ = ("_pieces",)

    def __init__(self, pieces: Sequence[Tickets | Ticket]) -> None:
        super().__init__((), -1)
        self._pieces = pieces

    @override
    def done(self) -> bool:
        return all(piece.done() for piece in self._pieces)

    @override
    def __len__(self) -> int:
        return sum(1 if isinstance(piece, Ticket) else len(piece) for piece in self._pieces)

    @override
    def __iter__(self) -> Iterator[Ticket]:
        for piece in self._pieces:
            if isinstance(piece, Ticket):
                yield piece
            else:
                yield from piece

    @override
    def _located(self) -> Iterator[MessageRange]:
        for piece in self._pieces:
            yield from piece._located()
