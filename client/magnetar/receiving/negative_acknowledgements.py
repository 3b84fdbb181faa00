"""Queues negative acknowledgements. They are sent at once, and the broker applies their delays."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from magnetar.receiving.acknowledgements import MAX_POSITIONS_PER_REQUEST, position_of
from magnetar.receiving.receive_queue import Position
from magnetar.wire import broker_pb2 as pb

MAX_REASONS_PER_REQUEST = 1000
KEPT_ENTRIES = 10_000
"""The maximum number of entries for which unsent negative acknowledgements survive a reconnect.

Beyond this limit, the oldest negative acknowledgements are dropped. Their messages are then
redelivered at once, without the requested delay.
"""

_log = logging.getLogger(__name__)


class Terms(NamedTuple):
    """The delay and reason of a negative acknowledgement, and whether it counts as a failure."""

    delay_ms: int = 0
    reason: str = ""
    uncounted: bool = False


UNPROCESSED = Terms(uncounted=True)


class NegativeAcknowledger:
    """Queues one consumer's negative acknowledgements until they are sent.

    Unsent negative acknowledgements are kept if the connection is lost. When the broker redelivers
    the affected messages, the consumer does not pass them to the application. It sends the kept
    negative acknowledgements instead, with their original delay and reason.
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
                delay_ms=terms.delay_ms, reason=terms.reason, uncounted=terms.uncounted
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
        """Decide when to send each unsent negative acknowledgement after a reconnect.

        `not_redelivered` lists the messages that the broker will not redeliver on the new
        connection. Negative acknowledgements for these messages are sent right away.

        Every other negative acknowledgement is kept until its message is redelivered. However, one
        that only gives a message back without counting a failure is dropped, because the broker
        redelivers the message anyway.
        """
        groups, self._groups = self._groups, {}
        dropped = 0
        for terms, group in groups.items():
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
