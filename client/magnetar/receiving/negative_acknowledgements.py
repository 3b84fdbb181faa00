"""Queues negative acknowledgements. They are sent at once, and the broker applies their delays."""

import logging
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from magnetar.dead_letter import ABORTED_REASON
from magnetar.receiving.acknowledgements import MAX_POSITIONS_PER_REQUEST, position_of
from magnetar.receiving.receive_queue import Position
from magnetar.wire import broker_pb2 as pb

MAX_REASONS_PER_REQUEST = 1000
KEPT_ENTRIES = 10_000
"""The maximum number of entries whose unsent negative acknowledgements are kept across a reconnect.

Beyond this limit, the oldest negative acknowledgements are discarded. Their messages are then
redelivered at once, without the requested delay.
"""

_log = logging.getLogger(__name__)


class Terms(NamedTuple):
    """The delay and reason of a negative acknowledgement, and whether it counts as a failure."""

    delay_ms: int = 0
    reason: str = ""
    uncounted: bool = False
    is_rejected: bool = False
    """Whether to dead-letter the message. The delay then applies only if the broker cannot."""


UNPROCESSED = Terms(uncounted=True)


class NegativeAcknowledger:
    """Queues one consumer's negative acknowledgements until they are sent.

    If the connection is lost first, the broker redelivers the failed messages without their delay.
    The unsent negative acknowledgements are therefore kept, and sent when those messages arrive
    again. The application does not see that redelivery.
    """

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._groups: dict[Terms, dict[Position, int | None]] = {}
        self._kept: dict[Position, list[tuple[Terms, int | None]]] = {}

    def add(self, position: Position, bits: int | None, terms: Terms) -> None:
        """Queue a negative acknowledgement for messages of one entry.

        `bits` is a bitmap of batch indexes, or None for the whole entry.
        """
        group = self._groups.setdefault(terms, {})
        before = group.get(position, 0)
        group[position] = None if bits is None or before is None else before | bits

    def fill(self, request: pb.ConsumeRequest, request_id: int) -> None:
        """Move as many pending negative acknowledgements into the request as fit.

        Call this only if at least one is pending. The broker's response to `request_id` confirms
        all negative acknowledgements in the request.
        """
        capacity = MAX_POSITIONS_PER_REQUEST
        for terms in list(islice(self._groups, MAX_REASONS_PER_REQUEST)):
            group = self._groups[terms]
            negative = request.negative.add(
                delay_ms=terms.delay_ms,
                reason=terms.reason,
                uncounted=terms.uncounted,
                is_rejected=terms.is_rejected,
            )
            for position in list(islice(group, capacity)):
                negative.positions.append(position_of(position, group.pop(position)))
            capacity -= len(negative.positions)
            if not group:
                del self._groups[terms]
            if not capacity:
                break
        request.negative[-1].request_id = request_id

    @property
    def sendable(self) -> bool:
        return bool(self._groups)

    def link_lost(self, not_redelivered: Mapping[Position, int]) -> None:
        """Reschedule the unsent negative acknowledgements after a reconnect.

        The broker redelivers all unacknowledged messages except those in `not_redelivered`.
        Negative acknowledgements for the exceptions are sent right away. The others are sent when
        their message arrives again, or discarded if they asked only for a redelivery without
        counting a failure.
        """
        groups, self._groups = self._groups, {}
        dropped = 0
        for terms, group in groups.items():
            if terms.reason == ABORTED_REASON:  # later messages must not come first meanwhile
                self._groups[terms] = group
                continue
            for position, bits in group.items():
                left = not_redelivered.get(position, 0)
                if found := left if bits is None else bits & left:
                    self.add(position, found, terms)
                    bits = ~left if bits is None else bits & ~left
                if terms.uncounted or bits == 0:
                    continue
                if len(self._kept) >= KEPT_ENTRIES and position not in self._kept:
                    del self._kept[next(iter(self._kept))]
                    dropped += 1
                self._kept.setdefault(position, []).append((terms, bits))
        if dropped:
            _log.warning(
                "a consumer of %s gave back messages of more than %d entries while it was"
                " disconnected; those of the first %d are redelivered at once, without their"
                " delay and reason",
                self._topic,
                KEPT_ENTRIES,
                dropped,
            )

    @property
    def keeps(self) -> bool:
        """Whether any negative acknowledgements were left unsent by a lost connection."""
        return bool(self._kept)

    def take_kept(self, position: Position, bits: int) -> Iterator[tuple[Terms, int]]:
        """Remove and yield the kept negative acknowledgements for these redelivered messages.

        A negative acknowledgement is kept if the connection was lost before it could be sent.
        """
        for terms, kept in self._kept.pop(position, ()):
            found = bits if kept is None else bits & kept
            if found:
                yield terms, found

    def forget(self) -> None:
        """Discard all unsent negative acknowledgements, after a seek or when the consumer ends."""
        self._groups.clear()
        self._kept.clear()
