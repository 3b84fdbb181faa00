"""Takes back the messages that a consumer has failed, or that an aborted transaction had used."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import batched

from broker.api.requests import MessagePosition
from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.failure import ABORTED, Failure
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.redelivery import FailureHistory
from broker.topic.state.transaction_records import PendingEntry
from broker.topic.subscriptions.aborts import Aborts
from broker.topic.subscriptions.acknowledging import Acknowledging
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.progress_writer import ProgressWriter
from magnetar.errors import EntryUnknown, InvalidArgument, MagnetarError, MetadataError
from magnetar.runtime.clock import Clock, yield_to_loop


class Redelivering:
    """Applies one subscription's negative acknowledgements.

    Its tasks run in `Acknowledging`, because cumulative acknowledgements wait for some of them.
    """

    def __init__(
        self,
        subscription: HelperHost,
        *,
        acknowledging: Acknowledging,
        aborts: Aborts,
        writer: ProgressWriter,
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._progress = subscription.progress
        self._dispatcher = subscription.dispatcher
        self._view = subscription.dispatcher.view
        self._acknowledging = acknowledging
        self._aborts = aborts
        self._writer = writer
        self._limits = limits
        self._clock = clock

    def take_back(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        """Queue a consumer's messages for redelivery or dead-lettering."""
        if failure.reason == ABORTED.reason:
            self._return_aborted(session, positions, failure)
            return
        limit = self._limits.acknowledge_positions
        self._fail_positions(session, positions[:limit], failure)
        if len(positions) > limit:
            self._acknowledging.spawn(self._fail_in_chunks(session, positions[limit:], failure))

    async def _fail_in_chunks(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        """Redeliver a long list of messages in chunks, yielding to the event loop between them."""
        limit = self._limits.acknowledge_positions
        for some in batched(positions, limit, strict=False):
            await yield_to_loop()
            if not session.closed:
                self._fail_positions(session, some, failure)

    def _fail_positions(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        lost = []
        for position in positions:
            key = (position.ledger_id, position.entry_id)
            span = self._view.span_of(key)
            if span is not None and self._view.mask_in_flight(key):
                with suppress(InvalidArgument):  # negative acknowledgements get no response
                    self._dispatcher.take_back(session, key, position.mask_of(span[1]), failure)
            elif self._view.has_untracked:
                lost.append(position)
        if lost:
            self._acknowledging.spawn(self._take_back_untracked(lost, failure))
        self._writer.write_soon()
        self._dispatcher.offer(session)

    async def _take_back_untracked(
        self, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        restarts = self._dispatcher.restarts
        for position in positions:
            entry = await self._returned_entry(
                position, lambda: restarts == self._dispatcher.restarts
            )
            if restarts != self._dispatcher.restarts:
                return  # dispatch restarted, and redelivers them anyway
            if entry is None:
                continue
            try:
                mask = position.mask_of(entry.count)
            except InvalidArgument:
                continue
            mask &= ~self._progress.cursor.mask(entry.first_ordinal, entry.count)
            mask &= ~self._view.tracked_mask((entry.ledger_id, entry.entry_id))
            for part, before in (
                self._progress.counts.split(entry.first_ordinal, mask) if mask else ()
            ):
                self._dispatcher.take_back_untracked(entry, part, before, failure)
        self._writer.write_soon()
        self._dispatcher.schedule()

    async def _returned_entry(
        self, position: MessagePosition, is_needed: Callable[[], bool]
    ) -> StoredEntry | None:
        """Read a negatively acknowledged entry, or return None if it is gone or not needed.

        An unavailable entry is read again, because the client gets no response and cannot retry.
        """
        while is_needed():
            try:
                return await self._acknowledging.entry_of(position)
            except EntryUnknown, MetadataError:
                await self._clock.sleep(self._limits.read_retry_s)
            except MagnetarError:  # it is lost, or not a message of this topic
                break
        return None

    # --- aborted transactions

    def release_pending(self, entries: Sequence[PendingEntry], floor: int) -> None:
        """Redeliver what an aborted transaction had acknowledged, cumulatively below `floor`."""
        for one in entries:
            key = one.ledger_id, one.entry_id
            self._dispatcher.release_pending(key, one.mask)
            if self._view.has_untracked and self._view.span_of(key) is None:
                for part, before in self._progress.counts.split(one.first_ordinal, one.mask):
                    failed = FailureHistory(before.count + 1, reason=ABORTED.reason)
                    self._progress.fail(one.first_ordinal, part, failed)
        self._aborts.redelivering(entries, floor)
        self._writer.write_soon()

    def _return_aborted(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        """Redeliver the inputs of a transaction that was aborted before they became pending."""
        entries, unknown = [], []
        for position in positions:
            key = position.ledger_id, position.entry_id
            if (span := self._view.span_of(key)) is None:
                unknown.append(position)
                continue
            with suppress(InvalidArgument):  # negative acknowledgements get no response
                entries.append(PendingEntry(*key, *span, position.mask_of(span[1])))
                self._dispatcher.take_back(session, key, entries[-1].mask, failure)
        if unknown and self._dispatcher.mode.cumulative:
            unknown = unknown[: self._limits.acknowledge_positions]
            self._acknowledging.spawn_return(self._return_untracked(entries, unknown, failure))
        if entries:
            self._aborts.redelivering(entries)
        self._writer.write_soon()
        self._dispatcher.offer_all()

    async def _return_untracked(
        self, known: Sequence[PendingEntry], positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        epoch, entries = self._progress.epoch, []
        for position in positions:
            entry = await self._returned_entry(position, lambda: epoch == self._progress.epoch)
            if entry is not None:
                span = entry.first_ordinal, entry.count
                with suppress(InvalidArgument):
                    if mask := position.mask_of(entry.count) & ~self._progress.cursor.mask(*span):
                        entries.append(PendingEntry(entry.ledger_id, entry.entry_id, *span, mask))
        if self._view.has_untracked:
            await self._take_back_untracked(positions, failure)
        if entries and epoch == self._progress.epoch:
            self._aborts.redelivering([*known, *entries])
