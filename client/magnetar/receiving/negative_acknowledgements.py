"""Messages to give back. They are sent to the broker at once, which waits for their delay."""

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
"""Maximum number of entries given back while disconnected; the oldest lose their delay."""

_log = logging.getLogger(__name__)


class Terms(NamedTuple):
    """How messages are given back."""

    delay_ms: int = 0
    reason: str = ""
    uncounted: bool = False


UNPROCESSED = Terms(uncounted=True)


class NegativeAcknowledger:
    """The messages that one consumer gives back.

    What could not be sent when the link was lost is kept: the next link brings those messages
    again, and then they are given back on the same terms instead of being handed out.
    """

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._groups: dict[Terms, dict[Position, int | None]] = {}
        self._kept: dict[Position, list[tuple[Terms, int | None]]] = {}

    def add(self, position: Position, bits: int | None, terms: Terms) -> None:
        """Give back messages of one entry; None: all of it."""
        group = self._groups.setdefault(terms, {})
        before = group.get(position, 0)
        group[position] = None if bits is None or before is None else before | bits

    def fill(self, request: pb.ConsumeRequest, request_id: int) -> None:
        """Put as many messages into the request as it may contain; there must be some. The answer
        to `request_id` confirms all of them."""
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
        """Keep messages that were not sent, until the broker delivers them again on a new
        connection. Those it `left_here` it does not deliver again; they must still be given
        back."""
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
                "a consumer of %s gave back messages of more than %d entries while it had no link:"
                " those of the first %d come again at once, without their delay and reason",
                self._topic,
                KEPT_ENTRIES,
                dropped,
            )

    @property
    def keeps(self) -> bool:
        """Whether `take_kept` may find something."""
        return bool(self._kept)

    def take_kept(self, position: Position, bits: int) -> Iterator[tuple[Terms, int]]:
        """Remove and return those of the delivered messages that were given back before."""
        for terms, kept in self._kept.pop(position, ()):
            found = bits if kept is None else bits & kept
            if found:
                yield terms, found

    def forget(self) -> None:
        """Forget all messages, after a seek or at the end."""
        self._groups.clear()
        self._kept.clear()
