"""Keeps the keys of a resized topic in order, by delivering one layout epoch at a time (Z3).

A subscription continues when it has acknowledged the earlier epochs in all partitions. A reader
acknowledges nothing, so its client decides when to continue.
"""

from functools import partial

from broker.api.requests import EpochReached
from broker.topic.log.epoch_gate import EpochGate, EpochWait, UntilReached
from broker.topic.state.cursor import Cursor
from broker.topic.state.state_records import EpochPassed, StateRecord
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.progress_writer import ProgressWriter


class EpochOrder:
    """Decides when one subscription or reader passes the marks of its partition."""

    __slots__ = (
        "_announced",
        "_floor",
        "_gate",
        "_subscription",
        "_until_reached",
        "_wait",
        "_writer",
    )

    def __init__(
        self,
        subscription: HelperHost,
        *,
        gate: EpochGate,
        writer: ProgressWriter,
        until_reached: UntilReached,
    ) -> None:
        self._subscription = subscription
        self._gate = gate
        self._writer = writer
        self._until_reached = until_reached
        self._wait: EpochWait | None = None
        self._announced = self._floor = 0

    def finished_floor(self) -> int:
        """Return the ordinal below which all messages that end there are durably acknowledged.

        A chunked message counts where it ends, so one whose producer has died delays nothing.
        """
        subscription, cursor = self._subscription, self._subscription.cursor
        early = subscription.view.early_chunks()
        if self._writer.is_durable and cursor.floor in early:
            finished = Cursor(cursor.floor, cursor.gaps)
            finished.add_chunks(cursor.chunks())
            for ordinal in early:
                finished.add_mask(ordinal, 1)
            self._floor = finished.floor
        return max(self._floor, subscription.progress.durable_floor)

    def refresh(self) -> None:
        """Apply a change of the marks, the consumers or the subscription's type."""
        is_on = self._spans_partitions() and self._subscription.dispatcher.mode.guarded
        self._gate.refresh(is_on=is_on)

    def _spans_partitions(self) -> bool:
        """Return whether the subscription or reader belongs to a partitioned topic as a whole."""
        subscription = self._subscription
        if subscription.name:
            return subscription.delete_record is not None
        return any(consumer.whole_topic for consumer in subscription.dispatcher.consumers)

    def set_epoch(self, epoch: int) -> None:
        """Allow the messages up to the end of this epoch. A seek goes back to epoch 0."""
        self._announced = self._floor = 0
        self._gate.set_epoch(epoch)

    def stop_waiting(self) -> None:
        self._gate.close()

    def check(self) -> bool:
        """Start to wait for the other partitions, if this one has finished its earlier epochs.

        Return whether a mark lies ahead.
        """
        if has_mark := self._gate.has_mark:
            self._pass_mark()
        return has_mark

    def _pass_mark(self) -> None:
        subscription, gate = self._subscription, self._gate
        mark = gate.reached(with_messages=bool(subscription.name))
        if mark is None or gate.is_waiting or not subscription.dispatcher.consumers:
            return
        if not subscription.name:
            self._announce(mark.epoch)
        elif self.finished_floor() >= mark.ordinal:
            self._wait = EpochWait(subscription.topic_name, mark.epoch, subscription.name)
            gate.pass_after(mark, partial(self._until_reached, self._wait), self._passed)

    @property
    def is_blocked(self) -> bool:
        """Whether another partition is known to hold back all remaining messages."""
        return self._gate.is_waiting and self._wait is not None and bool(self._wait.reason)

    @property
    def waiting_for(self) -> str:
        """What the next messages are waiting for, or "" if no mark stops them."""
        if self._gate.reached(with_messages=True) is None:
            return ""
        if self._gate.is_waiting and self._wait is not None:
            return self._wait.reason or "the other partitions are being checked"
        return f"{self._subscription.topic_name} has unacknowledged ones"

    def snapshot(self) -> list[StateRecord]:
        return [EpochPassed(self._subscription.name, self._gate.epoch)] if self._gate.epoch else []

    def _announce(self, epoch: int) -> None:
        dispatcher = self._subscription.dispatcher
        if self._subscription.view.has_sent_all_read and epoch != self._announced:
            self._announced = epoch
            for consumer in dispatcher.consumers:
                consumer.notify(EpochReached(epoch))

    def _passed(self) -> None:
        # The next owner then does not depend on the other partitions being available.
        self._subscription.store(self.snapshot())
        self._subscription.dispatcher.schedule()
