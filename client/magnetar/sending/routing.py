"""Which partition a message goes to.

A key decides, where there is one: the same key goes to the same partition while their number
stays the same, from every client that hashes alike. Messages without a key go to one partition
for a run of them, then to the next, so that partitions fill evenly and batches form all the same.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from magnetar.enums import HashingScheme
from magnetar.errors import InvalidArgument
from magnetar.murmur3 import java_string_hash, murmur3_32
from magnetar.outgoing_message import OutgoingMessage
from magnetar.sending.ticket import Ticket

RUN_MESSAGES: Final = 128
"""Messages without a key that go to one partition before the next partition is chosen."""
RUN_BYTES: Final = 128 * 1024


MessageRouter = Callable[[OutgoingMessage, int], int]
"""Called with the message and the number of partitions; returns the index of a partition."""

Hash = Callable[[str], int]


def hash_of(scheme: HashingScheme) -> Hash:
    """The hash function of a scheme."""
    match scheme:
        case HashingScheme.Murmur3_32Hash:
            return murmur3_32
        case HashingScheme.JavaStringHash:
            return java_string_hash


def route(router: MessageRouter, message: OutgoingMessage, partitions: int) -> int:
    """Ask the user's router; raises InvalidArgument if the partition does not exist."""
    number = router(message, partitions)
    if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < partitions:
        raise InvalidArgument(
            f"the message router chose {number!r}; there are partitions 0 to {partitions - 1}"
        )
    return number


def first_partitions(stored: Sequence[int]) -> int:
    """Return how many partitions a producer name began with, from what each partition has stored.

    Earlier releases stored nothing. Their producers opened every partition, so those that stored a
    number were added later.
    """
    if stored[0]:
        return min(stored[0], len(stored))
    return 1 + max(number for number, partitions in enumerate(stored) if not partitions)


class RoundRobin:
    """The turns of messages without a key.

    A run ends early when the batch it filled has left, so that a slow producer's messages go
    round one by one. When `even` it does not, and nothing but their count decides where messages
    go: a run of the same messages repeated goes where it went before.
    """

    __slots__ = ("_even", "_left", "_left_bytes", "_number", "_ticket", "run_messages")

    def __init__(
        self, first: int = 0, *, even: bool = False, run_messages: int = RUN_MESSAGES
    ) -> None:
        self._even = even
        self._number = first
        self.run_messages = run_messages
        self._left = run_messages
        self._left_bytes = RUN_BYTES
        self._ticket: Ticket | None = None

    def partition(self, partitions: int) -> int:
        """The partition of the next message; does not advance."""
        ticket = self._ticket
        if self._left <= 0 or (
            not self._even
            and (self._left_bytes <= 0 or (ticket is not None and not ticket.collecting))
        ):
            self._begin(self.run_messages)
        return self._number % partitions

    def sent(self, size_bytes: int, ticket: Ticket) -> None:
        """Record that a message was sent to this partition."""
        self._left -= 1
        self._left_bytes -= size_bytes
        self._ticket = ticket

    def begin_many(self, count: int, partitions: int) -> int:
        """Prepare for this many messages at once. Returns how many go to each partition in a row,
        so that each gets its share in one piece."""
        share = -(-count // partitions)
        if self._even or share <= self.run_messages:
            return self.run_messages
        self._begin(share)
        return share

    def run(self, run_messages: int, partitions: int) -> tuple[int, int]:
        """The partition of the next messages, and how many it takes at most."""
        if self._left <= 0:
            self._begin(run_messages)
        return self._number % partitions, self._left

    def sent_many(self, count: int) -> None:
        """Record that this many messages were sent to the partition."""
        self._left -= count
        self._ticket = None

    def _begin(self, messages: int) -> None:
        self._number += 1
        self._left = messages
        self._left_bytes = RUN_BYTES
        self._ticket = None
