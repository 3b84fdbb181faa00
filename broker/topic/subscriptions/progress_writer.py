"""Stores the changes of a subscription's `Progress`, and confirms them once they are durable.

One write of acknowledgements runs at a time. Those that arrive meanwhile share the next one.
"""

import asyncio
from functools import partial

from broker.settings import BrokerLimits
from broker.topic.on_done import OnDone, done
from broker.topic.state.progress import Write
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.write_timer import WriteTimer
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock


class ProgressWriter:
    def __init__(
        self, subscription: HelperHost, timer: WriteTimer, limits: BrokerLimits, clock: Clock
    ) -> None:
        self._subscription = subscription
        self._progress = subscription.progress
        self._limits = limits
        self._clock = clock
        self._waiting: list[OnDone] = []
        """The callbacks that wait for the next write."""
        self._writing_since_s: float | None = None
        self._failure_writes = 0
        """The number of records of failures and suspects that are being written."""
        self._is_due = False
        """Whether the next write is to begin as soon as possible."""
        self._timer = timer
        self._is_closed = False
        self._ended_by: MagnetarError | None = None
        """The error that stopped all writes, or None."""

    @property
    def is_stalled(self) -> bool:
        """Whether the current write has taken longer than `state_stall_s`."""
        since_s = self._writing_since_s
        return (
            since_s is not None and self._clock.monotonic_s() - since_s > self._limits.state_stall_s
        )

    @property
    def is_durable(self) -> bool:
        """Whether the whole cursor is durable."""
        progress = self._progress
        if progress.has_unwritten or self._writing_since_s is not None or self._ended_by:
            return False
        return progress.durable_floor == progress.cursor.floor

    @property
    def _has_changes(self) -> bool:
        return self._progress.has_unwritten or self._progress.counts.changed

    @property
    def _is_writing(self) -> bool:
        return self._writing_since_s is not None or self._failure_writes > 0

    def when_durable(self, on_done: OnDone, *, is_awaited: bool = True) -> None:
        """Call `on_done` once all changes so far are durable, or with the error of their write."""
        if not (self._has_changes or self._is_writing):
            on_done(None)
            return
        self._waiting.append(on_done)
        if is_awaited:
            self.write_soon()
        else:
            self._write_later()

    async def flushed(self) -> None:
        """Wait until all changes so far are durable. Write errors propagate."""
        if not self._subscription.durable:
            return
        if self._ended_by is not None:
            raise self._ended_by
        if not self._is_closed:
            await done(self.when_durable)

    def write_now(self) -> bool:
        """Append all changes so far to the state ledger, and return True, unless they must wait."""
        is_busy = self._writing_since_s is not None
        if is_busy or self._is_closed or self._ended_by or not self._subscription.durable:
            return False
        self._write()
        return True

    def write_soon(self) -> None:
        """Write the changes in the next turn, or else after the current write."""
        if self._subscription.durable and not self._is_due:
            self._is_due = True
            if self._writing_since_s is None:
                asyncio.get_running_loop().call_soon(self._write_if_due)

    def _write_if_due(self) -> None:
        if self._is_due and self._writing_since_s is None:  # `write_now` may have come first
            self._write()

    def _write_later(self) -> None:
        if not (self._is_due or self._is_closed):
            self._timer.add(self._on_timer)

    def _on_timer(self) -> None:
        if self._writing_since_s is not None:
            self._is_due = True
        elif not self._is_due:
            self._write()

    def _write(self) -> None:
        self._is_due = False
        self._timer.discard(self._on_timer)
        if self._is_closed:
            return
        for record in self._progress.take_failures():
            self._failure_writes += 1
            self._subscription.write_state(record, self._failures_written)
        if self._progress.has_unwritten or self._waiting:
            write = self._progress.take_acknowledged()
            waiting = self._waiting
            self._waiting = []
            self._writing_since_s = self._clock.monotonic_s()
            self._subscription.write_state(write.record, partial(self._written, write, waiting))

    def _failures_written(self, _error: MagnetarError | None) -> None:
        self._failure_writes -= 1

    def _written(self, write: Write, waiting: list[OnDone], error: MagnetarError | None) -> None:
        was_stalled = self.is_stalled
        was_due = self._is_due
        self._writing_since_s = None
        self._is_due = False
        if error is None and self._progress.written(write):
            self._subscription.position_moved()
        for on_done in waiting:
            on_done(error)
        if error is None and was_due:
            self.write_soon()
        elif error is None and self._has_changes:
            self._write_later()
        if was_stalled:
            self._subscription.wake()

    def complete(self, error: MagnetarError | None) -> None:
        """Complete all callbacks that wait for a write that has not begun.

        Unless `error` is None, they fail with it, and so do later calls of `flushed`.
        """
        self._ended_by = error
        waiting = self._waiting
        self._waiting = []
        for on_done in waiting:
            on_done(error)

    def close(self) -> None:
        self._is_closed = True
        self._timer.discard(self._on_timer)
