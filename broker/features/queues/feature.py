"""Makes a topic a queue, or the coordinator of a namespace's exchanges, queues and bindings."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import override

from broker.api.requests import SubscriptionKind
from broker.features.queues import records
from broker.features.queues.context import QueueContext
from broker.features.queues.coordinator import TopologyCoordinator
from broker.features.queues.owned_queue import OwnedQueue
from broker.features.queues.records import QueueRecord, QueueSet, QueueStore
from broker.features.queues.routing.values import SUBSCRIPTION, Queue, QueueState
from broker.topic.feature import TopicFeature
from broker.topic.on_done import done
from broker.topic.retention import holds
from broker.topic.state.offset_records import StartMoved
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from magnetar.abridge import quoted
from magnetar.errors import ConnectionFailed, MagnetarError, ResourceInUse, TopicNotFound
from metadata.subscriptions import SubscriptionSettings


class Queues(TopicFeature):
    """Runs a topic as a queue, or as the store of a namespace's topology."""

    records = records.FORMAT

    def __init__(self, topic: Topic, context: QueueContext) -> None:
        self._topic = topic
        self._context = context
        self._store = QueueStore()
        self.own: OwnedQueue | None = None
        self.coordinator: TopologyCoordinator | None = None

    @override
    def restore(self, record: QueueRecord) -> None:
        self._store.apply(record)

    @override
    def snapshot(self) -> Iterator[QueueRecord]:
        return self._store.snapshot()

    @property
    @override
    def in_use(self) -> bool:
        return any(one.in_use for one in (self.own, self.coordinator) if one is not None)

    @override
    def loaded(self) -> None:
        subscription = self._topic.state.subscriptions.get(SUBSCRIPTION)
        if self._store.own.queue and subscription:
            self._start(subscription)
        if self._store.topology is not None:
            self.open_coordinator()

    def _start(self, subscription: Subscription) -> OwnedQueue:
        self.own = OwnedQueue(self._topic, self._store, subscription, self._context)
        self.own.start()
        return self.own

    @override
    def wake(self) -> None:
        if self.own is not None:
            self.own.wake()

    @override
    def policies_changed(self) -> None:
        for one in (self.own, self.coordinator):
            if one is not None:
                one.follow_policies()

    @override
    def maintain(self) -> None:
        if self.own is not None:
            self.own.maintain()
        if self.coordinator is not None:  # a change may have waited for the end of an upgrade
            self.coordinator.follow_policies()

    @override
    def deadlines_ms(self) -> Iterator[int]:
        if self.own is not None and self.own.awaits_rules:
            yield 0

    @override
    def close(self, error: MagnetarError) -> None:
        for one in (self.own, self.coordinator):
            if one is not None:
                one.close(error)

    def open_coordinator(self) -> TopologyCoordinator:
        """Return the coordinator of the topology that this internal topic stores."""
        if self.coordinator is None:
            self.coordinator = TopologyCoordinator(self._topic, self._store, self._context)
        return self.coordinator

    def open_queue(self, wanted: Queue) -> OwnedQueue:
        """Return the queue. Raises TopicNotFound unless the topic is this generation of it."""
        self._topic.refuse_if_closing()
        self._topic.touch()
        if self.own is None or self.own.queue.generation != wanted.generation:
            raise TopicNotFound(f"queue {quoted(wanted.name)} was deleted")
        return self.own

    async def create_queue(self, wanted: Queue) -> None:
        """Make the topic a queue. An existing subscription `queue` keeps its backlog.

        A topic that keeps its messages for its first subscription gives them to the queue.
        """
        topic, store = self._topic, self._store
        first_stored = await topic.log.first_stored_ordinal() or 0
        topic.refuse_if_closing()
        if self.own is None or self.own.queue.generation < wanted.generation:
            existing = topic.state.subscriptions.get(SUBSCRIPTION)
            if existing is None:
                topic.subscribing.check_subscription_limit()
            elif (
                existing.settings != SubscriptionSettings()
                or not existing.durable
                or (existing.consumers and existing.kind is not SubscriptionKind.SHARED)
            ):
                raise ResourceInUse(
                    f"{topic.name} cannot be a queue, because its subscription {SUBSCRIPTION!r} is"
                    " not a plain shared one; use another name"
                )
            if not (topic.log.has_had_messages or topic.in_use or topic.state.subscriptions):
                # First, because the next owner could not tell once the subscription exists.
                store.apply(QueueSet(wanted, owns_topic=True))
                topic.write_state(store.own, lambda _error: None)
            unread = topic.holds.of_kind(holds.FIRST_SUBSCRIPTION)
            floor = max(unread[0].ordinal, first_stored) if unread else topic.log.end_ordinal
            subscription = await topic.subscribing.obtain(
                SUBSCRIPTION, SubscriptionKind.SHARED, floor, SubscriptionSettings()
            )
            topic.refuse_if_closing()
            if self.own is None or self.own.queue.generation < wanted.generation:
                self._stop(ConnectionFailed("the queue was declared again"))
                queue = replace(wanted, state=QueueState.ACTIVE)
                was_used = existing is not None
                store.apply(QueueSet(queue, store.own.owns_topic, False, was_used))
                self._start(subscription)
                subscription.policies_changed()
        await done(partial(topic.write_state, store.own))

    @property
    def may_delete_topic(self) -> bool:
        """Whether nothing but the queue has ever used the topic, as far as is known."""
        topic = self._topic
        has_others = any(
            one.kind is not holds.PEER
            and (one.kind, one.name) != (holds.SUBSCRIPTION, SUBSCRIPTION)
            for one in topic.holds.preventing_deletion()
        )
        return self._store.own.owns_topic and not has_others

    @override
    def subscription_deleted(self, subscription: Subscription) -> None:
        if self.own is not None and self.own.subscription is subscription:
            error = TopicNotFound(f"queue {quoted(self.own.queue.name)} was deleted")
            self._stop(error)
            for consumer in [*subscription.consumers]:
                consumer.end(error)
            self._store.apply(record := QueueSet(None))
            self._topic.write_state(record, lambda _error: None)
            self._delete_acknowledged(subscription.cursor.floor)

    def _delete_acknowledged(self, floor: int) -> None:
        """Keep a queue that is declared again from getting what this one has acknowledged.

        A compacted topic keeps its start, or Kafka's consumers would miss its values.
        """
        topic = self._topic
        if topic.compactor.needed_from is not None:
            return
        is_unread = topic.holds.of_kind(holds.FIRST_SUBSCRIPTION)
        if is_unread and not topic.policies.set_retention_ms and topic.memory is None:
            moved = StartMoved(min(floor, topic.holds.kept_from(holds.FIRST_SUBSCRIPTION)))
            topic.log.offsets.apply(moved)
            topic.write_state(moved, lambda _error: None)

    def _stop(self, error: MagnetarError) -> None:
        if self.own is not None:
            self.own.close(error)
            self.own = None
