"""What a queue asks of its shared subscription, beyond what any consumer can do."""

import asyncio
from typing import Final

from broker.api.requests import MessagePosition
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.log.topic_log import TopicLog
from broker.topic.subscriptions.subscription import Subscription
from ledger.offload.waiting import StoreUnavailable
from magnetar.runtime.clock import Clock, yield_to_loop

MIN_WAIT_S: Final = 0.001
"""The shortest wait, so that a timer that fires early does not cause a busy loop."""


class QueueOperations:
    """Counts, takes and settles the messages of a subscription that serves as a queue.

    Messages are named by their positions, so an earlier owner may have delivered them.
    """

    def __init__(self, subscription: Subscription, log: TopicLog, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._subscription = subscription
        self._dispatcher = subscription.dispatcher
        self._view = subscription.view
        self._head = 0
        self._head_restarts = 0

    # --- ready messages

    @property
    def ready_messages(self) -> int:
        """The size of the backlog, without the messages in flight or being dead-lettered."""
        taken = self._view.messages_in_flight + self._view.exhausted_messages
        taken += self._subscription.expiry.dead_lettering_messages
        return max(self._subscription.backlog.messages - taken, 0)

    def in_flight_masks(self) -> dict[int, int]:
        """Return bitmaps of the messages in flight, by the first ordinal of their entry."""
        return self._view.masks_in_flight()

    def first_ready(self) -> int:
        """Return an ordinal before which no message is ready."""
        dispatcher = self._dispatcher
        if self._head_restarts != dispatcher.restarts:
            self._head = 0
            self._head_restarts = dispatcher.restarts
        returned = self._view.returned_ordinals()
        return max(min([self._head, *returned]), self._subscription.cursor.floor)

    def note_first_ready(self, ordinal: int) -> None:
        """Note that a scan from `first_ready` has left no ready message before this ordinal."""
        self._head = ordinal

    # --- consumers

    @property
    def capacity(self) -> int:
        """The number of messages that all consumers together may get now."""
        return sum(map(self._view.capacity_of, self._dispatcher.consumers))

    def serve_last(self, session: ConsumerSession) -> None:
        """Move a consumer to the end of the round-robin order."""
        self._dispatcher.serve_last(session)

    def take_one_at_once(self, session: ConsumerSession) -> bool:
        """Like `take_one`, but return False instead of waiting."""
        session.permits = 1
        session.resume(at_once=True)
        is_done = not self._expects_delivery(session)
        session.revoke_permits()
        return is_done

    async def take_one(
        self, session: ConsumerSession, *, timeout_s: float, offloaded_s: float
    ) -> None:
        """Deliver one message to a consumer that has no permits, unless no message is ready.

        A rate limit or an open transaction can hold up a ready message. The call then gives up
        after `timeout_s`. It keeps waiting while a read of the bookies is slow or fails, because
        the queue would otherwise seem empty.

        Raises StoreUnavailable if a read of offloaded messages takes a further `offloaded_s`.
        """
        deadline_s = self._clock.monotonic_s() + timeout_s
        session.add_permits(1)
        try:
            await yield_to_loop()  # the pass for this permit usually delivers the message
            while self._expects_delivery(session):
                left_s = deadline_s - self._clock.monotonic_s()
                if left_s > 0:
                    await self._wait_for_activity(left_s)
                elif not self._waits_for_log():
                    await yield_to_loop()  # a read may just have ended, and scheduled a pass
                    if not self._waits_for_log():
                        return
                elif left_s + offloaded_s > 0:
                    await self._wait_for_activity(left_s + offloaded_s)
                elif self._log.offloaded_until_ms(self._subscription.cursor.floor):
                    raise StoreUnavailable("the object store has not returned the oldest messages")
                else:
                    await self._wait_for_activity(offloaded_s)  # they may be offloaded meanwhile
        finally:
            session.revoke_permits()

    def _expects_delivery(self, session: ConsumerSession) -> bool:
        if self._dispatcher.is_closed or not session.has_permits:
            return False
        return self.ready_messages > 0 and not self._view.delivered_everything

    def _waits_for_log(self) -> bool:
        return bool(self._view.read_problem) or self._view.is_reading

    async def _wait_for_activity(self, timeout_s: float) -> None:
        activity = self._dispatcher.activity
        timer = asyncio.get_running_loop().call_later(max(timeout_s, MIN_WAIT_S), activity.wake)
        try:
            await activity.wait()
        finally:
            timer.cancel()

    # --- outcomes

    def return_unused(self, session: ConsumerSession, position: MessagePosition) -> None:
        """Redeliver messages that no client has seen, before any later redeliveries."""
        self._dispatcher.put_back_redeliveries()
        session.give_back([position])

    async def reject(
        self, session: ConsumerSession | None, position: MessagePosition, reason: str
    ) -> None:
        """Dead-letter messages, except those that are acknowledged or that another consumer has.

        Raises InvalidArgument for an unknown position, or the error of a failed read.
        """
        subscription = self._subscription
        entry = await subscription.acknowledging.entry_of(position)
        if entry is None or position.epoch != subscription.epoch:
            return
        if session is not None:
            session.give_back([position])
        of_others = self._view.mask_in_flight(entry.key)
        acknowledged = subscription.cursor.mask(entry.first_ordinal, entry.count)
        subscription.expiry.discard(entry, position.batch_mask & ~of_others & ~acknowledged, reason)

    async def count_delivery(self, position: MessagePosition, count: int) -> None:
        """Raise the redelivery count of messages that only an earlier owner has delivered.

        Repeating the call is safe. Read errors propagate.
        """
        subscription = self._subscription
        key = (position.ledger_id, position.entry_id)
        mask = position.batch_mask
        if self._view.has_untracked or not mask & ~self._view.tracked_mask(key):
            return
        entry = await subscription.acknowledging.entry_of(position)
        if entry is not None and position.epoch == subscription.epoch:
            mask &= ~subscription.cursor.mask(entry.first_ordinal, entry.count)
            mask &= ~self._view.tracked_mask(key)
            if mask:
                subscription.raise_count(entry.first_ordinal, mask, count)
