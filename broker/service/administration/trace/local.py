"""Traces a message in a topic that this broker owns, from the state that dispatch keeps anyway."""

from dataclasses import replace
from typing import Final

from broker.api.half_messages import is_held
from broker.service.administration.cluster.inspection import OwnerTrace
from broker.service.administration.limits import PEEK_ENTRIES, PEEK_READ_BYTES
from broker.service.administration.messages.places import position_of
from broker.service.administration.messages.stored_messages import (
    check_ledger_of,
    delayed_message_of,
    entry_of,
    index_in,
    message_of,
)
from broker.service.administration.trace.causes import with_cause
from broker.service.administration.trace.exchanges import QUEUE
from broker.service.administration.trace.features import FeatureTrace
from broker.service.broker import Broker
from broker.topic.forwarding.copies import view_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.schedule.core import State
from broker.topic.state.skip_history import Cause
from broker.topic.state.subscription_name import group_of
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from ledger.distribution import write_set
from magnetar.admin.inspection_values import MessageTrace, SubscriptionTrace
from magnetar.admin.values import BookieInfo
from magnetar.entry import EntryView, ScheduleMark, SchedulePlace, parse_prefix
from magnetar.errors import LedgerNotFound, MessageNotFound
from magnetar.ids import EntryId, LedgerId
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore
from tenants.members import ClusterMembers

READ_ENTRIES: Final = 100


class LocalTrace:
    """Knows that a message became a dead letter. `RoutedTrace` finds the letter in its topic."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._ledgers = LedgerRepository(store)
        self._members = ClusterMembers(store)

    async def of(self, topic: Topic, message_id: MessageId | ScheduledId) -> OwnerTrace:
        """Trace a message. Raises MessageNotFound or InvalidArgument."""
        if isinstance(message_id, ScheduledId):
            return await self._of_delayed(topic, message_id)
        position = position_of(message_id, TopicName.parse(topic.name))
        check_ledger_of(topic, position)
        if topic.log.was_trimmed(position.ledger_id):
            subscriptions = tuple(
                with_cause(_trace_in(one, ""), Cause.UNKNOWN) for one in _sorted(topic)
            )
            return OwnerTrace(MessageTrace("deleted", subscriptions=subscriptions))
        entry = await entry_of(topic, position)
        return await self._of_stored(topic, entry, index_in(entry, position))

    async def _of_stored(self, topic: Topic, entry: StoredEntry, index: int) -> OwnerTrace:
        view, info = view_of(entry), topic.log.managed.record.ledger(entry.ledger_id)
        subscriptions = tuple(_state_in(one, entry, view, index) for one in _sorted(topic))
        if entry.first_ordinal + index < topic.log.offsets.start:
            return OwnerTrace(MessageTrace("deleted", subscriptions=subscriptions))
        is_on_bookies = not topic.memory and (info is None or info.on_bookies)
        trace = MessageTrace(
            "stored",
            message_of(entry, view, index, TopicName.parse(topic.name)),
            await self._bookies(entry.ledger_id, entry.entry_id) if is_on_bookies else (),
            topic.replication.trace(entry.first_ordinal + index),
            subscriptions,
            offloaded=info is not None and info.offload is not None,
        )
        return await FeatureTrace(self._broker, topic, entry, index).added_to(trace)

    async def _of_delayed(self, topic: Topic, scheduled_id: ScheduledId) -> OwnerTrace:
        place = SchedulePlace(
            scheduled_id.ledger_id, scheduled_id.entry_id, scheduled_id.batch_index
        )
        known, due = await topic.schedule.find(place)
        if known is not None and known.state is State.CANCELLED:
            return OwnerTrace(MessageTrace("cancelled"))
        if known is not None and is_held(known.mark.due_ms):
            warning = "a half message is hidden until its commit"
            return OwnerTrace(MessageTrace("delayed", warnings=(warning,)))
        if known is not None and due is not None:
            is_in_place = place.ledger_id in topic.log.managed.record.schedule_ledgers
            trace = MessageTrace(
                "delayed",
                delayed_message_of(due, known.mark.due_ms, TopicName.parse(topic.name)),
                await self._bookies(place.ledger_id, place.entry_id) if is_in_place else (),
                topic.replication.trace(place),
            )
            return OwnerTrace(trace)
        if known is not None and (found := await _find_fired(topic, place, known.mark)):
            entry, index = found
            if entry.removed >> index & 1:
                raise MessageNotFound(
                    f"{topic.name} has no message {scheduled_id}: compaction has removed it"
                )
            return await self._of_stored(topic, entry, index)
        raise MessageNotFound(
            f"{topic.name} knows no delayed message {scheduled_id}; if it was delivered, find it"
            " with `magnetar search`, and trace its message id"
        )

    async def _bookies(self, ledger_id: int, entry_id: int) -> tuple[BookieInfo, ...]:
        try:
            ledger, _ = await self._ledgers.get(LedgerId(ledger_id))
        except LedgerNotFound:
            return ()
        ensemble = ledger.fragment_for(EntryId(entry_id)).ensemble
        slots = write_set(
            EntryId(entry_id), ledger.ensemble_size, ledger.write_quorum, ledger.stripe_entries
        )
        known = {one.bookie_id: one for one in await self._members.bookies()}
        return tuple(
            known.get(name) or BookieInfo(name, "down", "", "", "")
            for name in sorted(ensemble[slot] for slot in slots)
        )


async def _find_fired(
    topic: Topic, place: SchedulePlace, mark: ScheduleMark
) -> tuple[StoredEntry, int] | None:
    """Return the entry and index of a delayed message that is due, by reading from its due time."""
    after = await topic.log.before_time(mark.due_ms)
    for _ in range(PEEK_ENTRIES // READ_ENTRIES):
        entries = await topic.log.read(after, READ_ENTRIES, PEEK_READ_BYTES)
        for entry in entries:
            last = parse_prefix(entry.body)[0].mark
            if last is not None and last >= mark:
                view = view_of(entry)
                places = [view.origin(index).scheduled for index in range(entry.count)]
                return (entry, places.index(place)) if place in places else None
        if not entries:
            break
        after = entries[-1].position
    return None


def _sorted(topic: Topic) -> list[Subscription]:
    return [one for _, one in sorted(topic.state.subscriptions.items()) if not one.deleted]


def _trace_in(subscription: Subscription, state: str) -> SubscriptionTrace:
    return SubscriptionTrace(
        group_of(subscription.name),
        state,
        subscription.member,
        dead_letter_topic=subscription.dead_lettering.target,
        kind=QUEUE if subscription.is_queue else "",
    )


def _state_in(
    subscription: Subscription, entry: StoredEntry, view: EntryView, index: int
) -> SubscriptionTrace:
    bit = 1 << index
    consumer = subscription.view.consumer_with(entry.key, index)
    is_passed = subscription.cursor.mask(entry.first_ordinal, entry.count) & bit
    passed = subscription.progress.passed
    cause = passed.cause_of(entry.first_ordinal + index) if is_passed else None
    wanted = subscription.filter.compiled() if cause in (None, Cause.UNKNOWN, Cause.PEER) else None
    if consumer is None and wanted is not None and not wanted.wants(view, index):
        return _trace_in(subscription, "filtered")
    if is_passed:
        return with_cause(_trace_in(subscription, ""), cause)
    ((_, history),) = subscription.counts.split(entry.first_ordinal, bit)
    trace = replace(
        _trace_in(subscription, "waiting"), failures=history.count, reason=history.reason
    )
    if consumer is not None:
        return replace(trace, state="held", consumer=consumer)
    if subscription.view.exhausted_mask(entry.key) & bit:
        return replace(trace, state="dead_lettering")
    if history.count:
        return replace(trace, state="failed", redeliver_at_ms=history.due_ms)
    return trace
