"""Decides where the dispatch of a subscription continues: at its start, and after a seek."""

import asyncio
from contextlib import suppress

from broker.api.requests import (
    InitialPosition,
    MessagePosition,
    OpenConsumer,
    Withdrawn,
)
from broker.topic.dispatch.consumed_log import ConsumedLog
from broker.topic.dispatch.mode import Mode
from broker.topic.log.topic_log import TopicLog
from broker.topic.subscriptions.absent_consumers import AbsentConsumers
from broker.topic.subscriptions.hidden import skip_hidden
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.start import kept_from
from ledger.offload.waiting import StoreUnavailable, limited_wait
from ledger.position import Position


class Positioning:
    """Starts one subscription's dispatch at its cursor, and finds the target of a seek."""

    def __init__(
        self,
        subscription: HelperHost,
        *,
        absences: AbsentConsumers,
        consumed_log: ConsumedLog,
        log: TopicLog,
    ) -> None:
        self._subscription = subscription
        self._dispatcher = subscription.dispatcher
        self._absences = absences
        self._consumed_log = consumed_log
        self._log = log
        self.lock = asyncio.Lock()
        """Keeps seeks, joining consumers and changes of the settings from overlapping."""
        self.last_seek = ""
        """The id of the last admin operation that moved the cursors of all partitions.

        A retry of that operation is ignored.
        """
        self._started = False

    def require_restart(self) -> None:
        """Make dispatch restart at the cursor when the next consumer joins."""
        self._started = False

    async def prepare_dispatch(self, mode: Mode) -> None:
        """Restart dispatch at the cursor, if that is due or the mode changes. It needs `lock`."""
        if mode != self._dispatcher.mode:
            self.require_restart()
        if not self._started:
            self._absences.clear()
            self._dispatcher.change_mode(mode)
            self.restart(await self.at_cursor())

    async def at_cursor(self) -> Position:
        """Return the position after which dispatch finds all unacknowledged messages."""
        return await self._consumed_log.start_for(self._subscription.cursor.floor)

    def restart(self, after: Position) -> None:
        self._dispatcher.restart(after)
        self._started = True
        skip_hidden(self._subscription, self._log)

    async def choose_log(self, request: OpenConsumer) -> None:
        """Switch to the log that the first consumer asks for. It needs `lock`."""
        subscription = self._subscription
        if request.read_compacted != subscription.reads_compacted:
            self._consumed_log.choose(compacted=request.read_compacted)
            self._dispatcher.read_from(self._consumed_log.readable)
            self.require_restart()
        if request.read_compacted:
            # A reader that names a message has read up to it, and needs all later tombstones.
            resumes = request.start is not None and request.start.ledger_id >= 0
            is_new = subscription.is_new or not subscription.name
            if is_new and not (resumes and request.start_ordinal is None):
                self._consumed_log.begin_at(subscription.cursor.floor)
        elif subscription.name and self._log.compacted_run is not None:
            subscription.drop_below(await self._log.first_stored_ordinal() or 0)

    async def seek(
        self,
        position: MessagePosition | None,
        initial: InitialPosition,
        publish_time_ms: int,
        *,
        inclusive: bool,
    ) -> int:
        """Seek to a message, a publish time or one end of the topic, and return the new epoch."""
        async with self.lock:
            after, floor = await self.locate(
                position, initial, publish_time_ms, inclusive=inclusive
            )
            self._subscription.seeking(floor)
            to_end = position is None and not publish_time_ms and initial is InitialPosition.LATEST
            return await self._subscription.move_to(after, floor, to_end=to_end)

    async def locate(
        self,
        position: MessagePosition | None,
        initial: InitialPosition,
        publish_time_ms: int,
        *,
        inclusive: bool,
    ) -> tuple[Position, int]:
        """Return the entry after which a seek continues, and the cursor's new offset."""
        after, floor = await self._consumed_log.readable.locate(
            position, initial, publish_time_ms, inclusive=inclusive
        )
        is_compacted = self._log.compacted_run is not None
        if position is None and is_compacted and not self._subscription.consumers:
            floor = min(floor, await kept_from(self._log, initial, publish_time_ms))
        if floor < (lowest := self.lowest_floor):
            return await self._consumed_log.readable.before_ordinal(lowest), lowest
        return after, floor

    @property
    def lowest_floor(self) -> int:
        """The limit of a seek. Below the start offset, only the present backlog is left."""
        return min(self._subscription.cursor.floor, self._log.offsets.start)

    async def seek_ordinal(self, floor: int, *, to_end: bool = False) -> None:
        """Seek to the first stored message at or after the offset `floor`."""
        async with self.lock:
            floor = max(floor, self.lowest_floor)
            after = await self._consumed_log.readable.before_ordinal(floor)
            run = self._log.compacted_run
            if self._subscription.consumers or run is None or floor < run.start:
                floor = max(floor, await self._consumed_log.readable.ordinal_after(after))
            self._subscription.seeking(floor)
            await self._subscription.move_to(after, floor, to_end=to_end)

    async def rewind(self, ordinal: int) -> None:
        """Move the cursor back to the offset `ordinal` or earlier.

        This applies a seek that was made in another cluster.
        """
        async with self.lock:
            floor = min(ordinal, self._subscription.cursor.floor)
            await self._subscription.move_to(await self._consumed_log.start_for(floor), floor)

    async def withdraw_below(self, ordinal: int) -> None:
        """Ask consumers to drop their prefetched messages before the offset `ordinal`.

        Call this after the cursor has skipped these messages.
        """
        subscription = self._subscription
        if not subscription.consumers or (ordinal := self._log.gaps.end_before(ordinal)) < 1:
            return
        readable = self._consumed_log.readable
        read = readable.next_readable if subscription.reads_compacted else self._log.next_stored
        entry = self._log.summary_ending_at(ordinal)
        if entry is None or subscription.reads_compacted:
            with suppress(StoreUnavailable), limited_wait():  # the skip itself has succeeded
                entry = await read(await readable.before_ordinal(ordinal - 1))
        if entry is not None and entry.first_ordinal < ordinal <= subscription.cursor.floor:
            index = ordinal - 1 - entry.first_ordinal
            for consumer in subscription.consumers:
                consumer.notify(Withdrawn(MessagePosition(entry.ledger_id, entry.entry_id, index)))
