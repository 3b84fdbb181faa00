"""Stops a `LogReader` at the start of each layout epoch, until it may pass (Z3)."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from broker.topic.log.log_reader import NO_LIMIT, LogReader
from broker.topic.log.topic_log import TopicLog
from metadata.layouts import LayoutMark, mark_at


@dataclass(eq=False, slots=True)
class EpochWait:
    """A request to wait until a subscription or a peer has reached an epoch in all partitions."""

    topic: str
    epoch: int
    subscription: str = ""
    peer: str = ""
    reason: str = ""
    """What the request is waiting for at the moment, for statistics."""


UntilReached = Callable[[EpochWait], Awaitable[None]]
"""Waits as the request says. It retries after errors, so it raises none."""


class EpochGate:
    """Limits a reader to the messages up to the end of `epoch`."""

    __slots__ = ("_is_on", "_log", "_reader", "_task", "epoch")

    def __init__(self, log: TopicLog, reader: LogReader) -> None:
        self._log = log
        self._reader = reader
        self._is_on = False
        self._task: asyncio.Task[None] | None = None
        self.epoch = 0

    def refresh(self, *, is_on: bool) -> None:
        """Apply the partition's current marks, or no limit unless `is_on` is true."""
        self._is_on = is_on
        marks = self._log.layout_marks if is_on else ()
        self._reader.limit = next(
            (mark.ordinal for mark in marks if mark.epoch > self.epoch), NO_LIMIT
        )

    def set_epoch(self, epoch: int) -> None:
        """Let the reader have the messages of this epoch, and cancel any wait for another one."""
        self.close()
        self.epoch = epoch
        self.refresh(is_on=self._is_on)

    def reached(self, *, with_messages: bool = False) -> LayoutMark | None:
        """Return the mark at which the reader has stopped, or None.

        If `with_messages` is true, a mark at the end of the log does not count.
        """
        if self._reader.limit == NO_LIMIT or (ordinal := self._reader.stopped_at) is None:
            return None
        if with_messages and ordinal >= self._log.end_ordinal:
            return None
        return mark_at(self._log.layout_marks, ordinal)

    @property
    def has_mark(self) -> bool:
        """Whether the reader will stop, or has stopped, at a mark."""
        return self._reader.limit != NO_LIMIT

    @property
    def is_waiting(self) -> bool:
        return self._task is not None

    def pass_after(
        self, mark: LayoutMark, wait: Callable[[], Awaitable[None]], passed: Callable[[], None]
    ) -> None:
        """Pass the mark once `wait` has returned, and then call `passed`."""

        async def run() -> None:
            await wait()
            self._task = None
            self.set_epoch(mark.epoch)
            passed()

        self._task = asyncio.get_running_loop().create_task(run(), name="wait for a layout epoch")

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None
