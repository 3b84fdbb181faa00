"""The receive queue of a handler that lets no message overtake a failed one.

The consumer returns a failed message without a delay, together with all later ones. The broker
sends them again in order, and this queue postpones them until the redelivery delay has ended. The
broker therefore has nothing to hold back, and the next consumer too starts with the failed message.
"""

from asyncio import TimerHandle
from collections.abc import Callable
from typing import override

from magnetar.message import ReceivedEntry
from magnetar.receiving.receive_queue import Position, ReceiveQueue
from magnetar.receiving.unconfirmed_returns import Place
from magnetar.schema import Schema

WINDOW_AFTER_FAILURE = 16
"""A failure makes the broker send the prefetched messages again, so the window starts small."""


class OrderedQueue(ReceiveQueue):
    """`count` and `queued_bytes` leave out the postponed messages."""

    def __init__(
        self,
        topic_name: str,
        partition: int,
        *,
        fixed_window: int | None = None,
        schema: Schema | None = None,
    ) -> None:
        super().__init__(topic_name, partition, fixed_window=fixed_window, schema=schema)
        self._delays: dict[Place, TimerHandle] = {}

    def begin_delay(self, place: Place, timer: TimerHandle) -> None:
        """Postpone a failed message and all after it, until the timer calls `end_delay`."""
        if (earlier := self._delays.get(place)) is not None:
            earlier.cancel()
        self._delays[place] = timer
        self._restart_window(WINDOW_AFTER_FAILURE)

    def end_delay(self, place: Place) -> None:
        del self._delays[place]
        self._drop(lambda _: False)

    def cancel_delays(self) -> None:
        for timer in self._delays.values():
            timer.cancel()
        self._delays.clear()

    @override
    def withdraw_all(self) -> dict[Position, int]:
        self._restore()
        return super().withdraw_all()

    @override
    def withdraw_through(self, position: Position, index: int) -> None:
        self._restore()
        super().withdraw_through(position, index)

    @override
    def forget_positions(self) -> None:
        self.cancel_delays()
        self._restore()
        super().forget_positions()

    @override
    def _drop_prefetched(self) -> None:
        self._restore()
        super()._drop_prefetched()

    @override
    def _append(self, entry: ReceivedEntry) -> None:
        if self._delays and (self.postponed or self._is_delayed(entry)):
            self.postponed.append(entry)
        else:
            super()._append(entry)

    @override
    def _drop(self, unwanted: Callable[[ReceivedEntry], bool]) -> None:
        self._restore()
        super()._drop(unwanted)
        if self._delays:
            entries = [*self._entries]
            self._entries.clear()
            self.count = self.queued_bytes = 0
            for entry in entries:
                self._append(entry)

    def _restore(self) -> None:
        postponed, self.postponed = self.postponed, []
        for entry in postponed:
            super()._append(entry)

    def _is_delayed(self, entry: ReceivedEntry) -> bool:
        return any(
            (ledger_id, entry_id) == entry.position and index in entry.indexes[entry.next_index :]
            for ledger_id, entry_id, index in self._delays
        )
