"""A topic on the broker that owns it. It connects the log, the producers and the subscriptions.

When the log or the state ledger fails, the topic closes. Every producer and consumer then gets an
error, which says that the outcome of its pending requests is unknown. The next owner, which may be
this broker, rebuilds the topic from durable storage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from broker.api.requests import (
    InitialPosition,
    Joining,
    MessagePosition,
    OnDeliveries,
    OnEnded,
    OnEvent,
    OpenConsumer,
    SubscriptionKind,
)
from broker.topic.compaction.compactor import Compactor
from broker.topic.context import TopicContext
from broker.topic.dead_letter_detection import has_dead_letters, is_dead_letter_batch
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.dispatch.throttle import topic_limit
from broker.topic.feature import TopicFeatures
from broker.topic.fetching.fetcher import Fetcher
from broker.topic.forwarding.dead_letters import TopicDeadLetters
from broker.topic.forwarding.forward_queue import is_forwarding
from broker.topic.forwarding.topic_queues import TopicQueues
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.epoch_gate import EpochWait
from broker.topic.log.topic_log import TopicLog
from broker.topic.meters import Meters
from broker.topic.on_done import done
from broker.topic.partition_layout import PartitionLayout
from broker.topic.publishing.publish_gate import PublishGate
from broker.topic.publishing.publishing import Publishing
from broker.topic.pulling.pull_sessions import PullSessions
from broker.topic.rates.rate_queue import RateQueue
from broker.topic.rates.subscribe_rate import SubscribeRate
from broker.topic.replication.replica import Replica
from broker.topic.replication.topic_replication import TopicReplication
from broker.topic.retention.backlog_quota import BacklogQuota
from broker.topic.retention.backlog_summary import BacklogSummary
from broker.topic.retention.expiry_timer import ExpiryTimer
from broker.topic.retention.holds import COMPACTION, FIRST_SUBSCRIPTION, SKIPPED, Holds
from broker.topic.retention.memory_keeper import MemoryKeeper
from broker.topic.retention.offloader import Offloader
from broker.topic.retention.owed_keeper import OwedKeeper
from broker.topic.retention.retention import Retention
from broker.topic.retention.skipped import SkippedMessages
from broker.topic.retention.truncation import close_ledgers, truncate
from broker.topic.schedule.remaining import delayed_messages_error
from broker.topic.schedule.schedule import Schedule
from broker.topic.state.state_records import StateRecord, SubscriptionCreated, SubscriptionDeleted
from broker.topic.state.subscription_name import SEPARATOR, group_of
from broker.topic.subscriptions import broadcast_groups
from broker.topic.subscriptions.agreement import settings_of
from broker.topic.subscriptions.start import (
    is_later_topic,
    kept_from,
    missing_subscription,
    start_of,
    stored_messages,
)
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic_state import TopicState
from broker.topic.traffic import TrafficCounter
from ledger.managed_log import LogPolicy
from ledger.offload.waiting import limited_wait
from magnetar.concurrency.shielded import shield, shielded
from magnetar.concurrency.together import all_done
from magnetar.errors import (
    ConnectionFailed,
    ConsumerBusy,
    CorruptRecord,
    EntryNotFound,
    EntryUnknown,
    InvalidArgument,
    LedgerNotFound,
    MagnetarError,
    NotOwner,
    OperationTimeout,
    ResourceExists,
    ResourceInUse,
    SubscriptionNotFound,
    TopicMoved,
    TopicNotFound,
)
from magnetar.runtime.network import Buffer
from magnetar.topic import TopicName
from magnetar.unread import NO_UNREAD
from metadata.brokers import BrokerRegistration
from metadata.subscriptions import SubscriptionSettings
from serverlib.runtime.cycles import free_when_unused
from tenants.policies import TopicPolicies

_log = logging.getLogger(__name__)


class Topic:
    """One loaded topic. Every public method may raise NotOwner once the topic is closing."""

    def __init__(
        self,
        name: str,
        log: TopicLog,
        policies: TopicPolicies,
        meters: Meters,
        context: TopicContext,
        on_closed: Callable[[Topic], None],
    ) -> None:
        limits, clock, counters = context.limits, context.clock, context.counters
        self._name = name
        self.log = log
        self.meters = meters
        self.policies = policies
        self._has_dead_letters = False
        self.standby = ""
        """The reason why this cluster is a standby for the topic, or "" if it is not a standby.

        A standby cluster refuses producers, because they must publish to the active cluster. A
        topic enters standby only while it loads, before any producer can connect.
        """
        self._limits = limits
        self._clock = clock
        self._session_gate = context.gate
        self._site = context.site
        self._counters = counters
        self._on_closed = on_closed
        self._tenant_quotas = context.tenant_quotas
        self.tenant_quota = context.tenant_quotas.join(TopicName.parse(name), self)
        self._dispatch_rate = RateQueue(topic_limit(policies), clock)
        self.dispatch_rates: tuple[RateQueue, ...] = (
            self._dispatch_rate,
            self.tenant_quota.dispatch,
        )
        self.subscribe_rate = SubscribeRate(policies, limits.consumers_per_subscription)
        self.features = TopicFeatures(self, context.features)
        self.state = TopicState(log, self.features, context, self._restored_subscription, self.fail)
        self.write_state = self.state.write
        self.compactor = Compactor(self, context.compaction)
        self.owed = OwedKeeper(self, context.compaction)
        self.offloader = Offloader(self, context.offload)
        self.holds = Holds(self)
        self.skipped = SkippedMessages(self, clock, limits.skipped_retention_s)
        self.retention = Retention(self, log, self.state, clock)
        self.quota = BacklogQuota(self, log, clock)
        self.backlogs = BacklogSummary(log, self.holds, self.compactor, self.owed.runs)
        self._expiry_timer = ExpiryTimer(self, clock)
        self.publish_gate = PublishGate(log, self.quota, self.tenant_quota, self.release_producers)
        self.schedule = Schedule(
            self,
            log,
            self.state.schedule,
            limits,
            clock,
            counters.schedules,
            context.schedule_memory,
            self.state.replication,
        )
        self.replication = TopicReplication(Replica(self, self.state, context.site))
        self.publishing = Publishing(
            self, log, self.state, self.schedule, limits, clock, counters, context.level
        )
        self.forward_queues = TopicQueues(self, log, context.forwarding)
        self.dead_letters = TopicDeadLetters(self, self.forward_queues)
        self.layout = PartitionLayout(self, limits, clock)
        self.pulls = PullSessions(self, clock, limits.pull)
        self.fetcher: Fetcher | None = None
        self.memory: MemoryKeeper | None = None
        """Enforces the memory limits of a non-persistent topic. It is None for a persistent
        topic.
        """
        self._temporary: list[Subscription] = []
        self._served: dict[Subscription, None] = {}
        """The subscriptions and readers that have consumers. They are woken after each append."""
        self._consumer_ids = 0
        self._exclusive_held_back = False
        self._held_back_end: asyncio.TimerHandle | None = None
        self._opening: set[str] = set()
        self._notify_scheduled = False
        self._is_loaded = self._has_new_tenant_limits = False
        self.closing = False
        self.closed = False
        self.successor: BrokerRegistration | None = None
        """The broker to which `close` hands the topic over."""
        self.loaded_s = self.last_used_s = clock.monotonic_s()

    async def load(self) -> None:
        """Recover the topic from its state ledger and the tail of its log.

        Raises the error of a failed read. Raises NotOwner if the topic closes during recovery, so
        that no background work is started for a closed topic.
        """
        await self.state.load()
        if await has_dead_letters(self.state, self.log):
            self._has_dead_letters, self.policies = True, self.policies.for_dead_letters()
        await self.schedule.load()
        self.state.sources.add_names(self.state.schedule.sources.names)
        self.state.sources.mark_all_idle(self._clock.wall_ms())
        self.refuse_if_closing()
        await self.replication.load()
        self.refuse_if_closing()
        self.features.loaded()
        self.forward_queues.resume()
        for subscription in self.state.subscriptions.values():
            subscription.loaded(replicated=subscription.name in self.replication.subscriptions)
        self.publishing.loaded()
        self.schedule.start()
        self.quota.loaded()
        self.compactor.resume()
        if self.log.managed.record.offload_below:
            self.offloader.maintain()
        self._expiry_timer.check_soon()
        self._is_loaded = True
        self.state.snapshots.start()
        if self._has_new_tenant_limits:
            self.tenant_limits_changed()

    @property
    def name(self) -> str:
        """The topic's full name."""
        return self._name

    @property
    def in_use(self) -> bool:
        """Whether the topic has clients or pending work in this cluster."""
        return bool(
            self.publishing.producers
            or self.publishing.opening
            or self._opening
            or self._temporary
            or self.log.pending_entries
            or any(one.consumers for one in self.state.subscriptions.values())
            or self.schedule.count
            or self.compactor.is_running
            or self.owed.is_running
            or self.offloader.is_running
            or self.is_forwarding
            or (self.fetcher is not None and self.fetcher.waiting)
            or self.log.transactions.open
            or any(one.in_use for one in self.features)
        )

    @property
    def needs_owner(self) -> bool:
        """Whether the topic must stay loaded, here or at another broker."""
        return self.in_use or self.replication.active

    @property
    def is_draining(self) -> bool:
        """Whether this is a partition that a resize has removed."""
        return self.layout.is_draining

    @property
    def is_forwarding(self) -> bool:
        """Whether messages are waiting to be moved to a dead-letter topic, or back out of one."""
        return bool(
            self.forward_queues.waiting_messages
            or any(one.is_forwarding for one in self.state.subscriptions.values())
        )

    def subscriptions(self) -> list[Subscription]:
        """Return all subscriptions, including those of readers."""
        return [*self.state.subscriptions.values(), *self._temporary]

    def subscription_named(self, name: str, member: str = "") -> Subscription | None:
        """Return the subscription called `name`, or None if there is none.

        A broadcast group has one subscription per member. If `name` is a broadcast group, `member`
        selects the subscription.
        """
        found = self.state.subscriptions.get(name)
        if found is None and member:
            found = self.state.subscriptions.get(f"{name}{SEPARATOR}{member}")
        return found

    def members_of(self, group: str) -> list[Subscription]:
        """Return the members of a broadcast group, sorted by name."""
        subscriptions = self.state.subscriptions
        return [subscriptions[name] for name in subscriptions.members_of(group)]

    def subscription_names(self) -> list[str]:
        """Return the subscription names that clients see. A broadcast group is listed once."""
        return broadcast_groups.shown_names(self.state.subscriptions)

    def queue_hosts(self) -> Mapping[str, Subscription]:
        """Return the subscriptions by name, without readers.

        The queues that publish dead letters use this mapping to find their subscriptions.
        """
        return self.state.subscriptions

    def traffic_counters(self) -> list[TrafficCounter]:
        """Return the traffic counters for publishing, for each subscription, and for
        replication.
        """
        return [
            self.publishing.traffic,
            *(one.dispatcher.traffic for one in self.subscriptions()),
            *self.replication.traffic_counters(),
            *(() if self.fetcher is None else (self.fetcher.traffic,)),
        ]

    def sample_traffic(self, now_s: float) -> None:
        """Take a sample of each traffic counter, for computing rates."""
        for counter in self.traffic_counters():
            counter.sample(now_s)

    def refuse_if_closing(self) -> None:
        if self.closing:
            raise NotOwner(f"this broker is closing {self._name}; look up the topic's owner again")

    # --- producers

    def touch(self) -> None:
        """Reset the idle time."""
        self.last_used_s = self._clock.monotonic_s()

    def has_memory_for(self, size_bytes: int) -> bool:
        return self.memory is None or self.memory.make_room(size_bytes)

    async def spill(self, size_bytes: int) -> MagnetarError | None:
        """Try to free memory for a batch that does not fit. Return the error if a limit bars it."""
        assert self.memory is not None
        return self.tenant_quota.refusal() or await self.memory.spill(size_bytes)

    def may_send_dead_letters(self, producer_name: str) -> bool:
        return is_forwarding(producer_name)

    def storing(self, producer_name: str, batch: Buffer) -> None:
        """Mark this topic as a dead-letter topic if the batch about to be appended holds dead
        letters.

        A dead-letter topic ignores inherited policies that would discard its messages, such as a
        TTL.
        """
        if not self._has_dead_letters and is_dead_letter_batch(producer_name, batch):
            self._has_dead_letters = True
            self.follow(self.policies, self.log.managed.policy)

    def messages_stored(self) -> None:
        """Wake dispatch, expiry and replication, at most once per iteration of the event loop."""
        if not self._notify_scheduled:
            self._notify_scheduled = True
            asyncio.get_running_loop().call_soon(self.wake_dispatch)
            self._expiry_timer.check_soon()
            self.replication.messages_stored()

    async def expect_copy(self, producer_name: str) -> None:
        """Let the features prepare for a peer's batch, before it is stored."""
        await self.features.expect_copy(producer_name, self._site.level())

    def entry_stored(self, size_bytes: int) -> None:
        """Handle an entry that was appended to the log because its delayed messages became due.

        Count the entry towards the next checkpoint, and wake waiting producers and replication.
        """
        self.state.entry_stored(size_bytes)
        self.publishing.release_if_below_limit()
        self.replication.messages_stored()

    async def write_checkpoint(self) -> None:
        """Write a checkpoint to the state ledger, and wait until it is durable.

        The checkpoint includes the producers' epochs.
        """
        await done(self.state.checkpoint)

    # --- clients that read by offset

    def open_fetcher(self) -> Fetcher:
        """Return the object that serves all reads by offset, creating it on first use."""
        self.refuse_if_closing()
        if self.fetcher is None:
            self.fetcher = Fetcher(self, self.state.write, self._clock)
        return self.fetcher

    # --- consumers

    async def open_consumer(
        self,
        request: OpenConsumer,
        deliver: OnDeliveries,
        ended: OnEnded,
        backlog_bytes: Callable[[], int] = lambda: 0,
        on_event: OnEvent = lambda _event: None,
    ) -> ConsumerSession:
        """Open a consumer or a reader. Raises ConsumerBusy or InvalidArgument if it is refused."""
        self.refuse_if_closing()
        self.subscribe_rate.admit(request, self._clock.monotonic_s())
        if request.joining is Joining.RECONNECTING and (self.memory or not request.durable):
            request = replace(request, joining=Joining.MOVED)
        marker = f"consumer of {request.subscription}"
        self._opening.add(marker)
        skipped = request.skipped_messages
        try:
            if request.subscription:
                if not self.state.subscriptions.shown(request.subscription):
                    self.check_consumer_limit()  # a refused consumer must create no subscription
                    if (
                        request.start is None
                        and start_of(request, self.log.managed.record.created_ms)
                        is InitialPosition.LATEST
                    ):
                        skipped = await stored_messages(self.log)
                subscription = await self._subscription(request)
            else:
                subscription = await self._reader(request)
            try:
                session = await subscription.attach(
                    request, deliver, ended, backlog_bytes, on_event
                )
            except (ConsumerBusy, InvalidArgument):
                if not subscription.consumers:
                    self.subscription_idle(subscription)
                raise
            if subscription.consumers:  # the consumer may have left already
                self._served[subscription] = None
        finally:
            self._opening.discard(marker)
        if self.closing:
            session.close()
            self.refuse_if_closing()
        session.skipped_messages = skipped
        if subscription.is_new and is_later_topic(request, self.log.managed.record.created_ms):
            session.missed_messages = self.log.messages_between(0, subscription.start)
        session.unread, subscription.unread = subscription.unread, NO_UNREAD
        subscription.is_new = False
        return session

    def check_consumer_limit(self) -> None:
        """Raise ConsumerBusy if the topic has as many consumers as its policy allows."""
        limit = self.policies.max_consumers_per_topic
        of_features = sum(one.consumers for one in self.features)
        if 0 < limit <= of_features + sum(len(one.consumers) for one in self._served):
            raise ConsumerBusy(
                f"consumer limit of {self._name} reached ({limit:,}; policy"
                " max_consumers_per_topic); close a consumer or reader, or raise the limit"
            )

    async def create_subscription(self, request: OpenConsumer) -> None:
        """Create a durable subscription. Raises ResourceExists or InvalidArgument."""
        self.refuse_if_closing()
        if self.state.subscriptions.shown(request.subscription):
            raise ResourceExists(
                f"{self._name} already has a subscription {request.subscription!r}"
            )
        await self._subscription(request)

    async def _subscription(self, request: OpenConsumer) -> Subscription:
        request = broadcast_groups.with_internal_name(request, self.state.subscriptions)
        name, settings = request.subscription, settings_of(request, self._name)
        floor = 0
        if name not in self.state.subscriptions:
            self._refuse_if_deleted(request)
            self.check_subscription_limit()
            await self.skipped.find_first()
            floor = await self._first_ordinal(request)
            if request.start_ordinal is not None:
                floor = min(request.start_ordinal, self.log.end_ordinal)
            if name not in self.state.subscriptions:
                self.check_subscription_limit()
        found = await self.obtain_subscription(
            name, request.kind, floor, settings, durable=request.durable
        )
        self.replication.subscribed(found, requested=request.replicated)
        self._expiry_timer.check_soon()
        return found

    async def _first_ordinal(self, request: OpenConsumer) -> int:
        initial = start_of(request, self.log.managed.record.created_ms)
        if request.start is None and not request.read_compacted:
            return await kept_from(self.log, initial, request.start_time_ms)
        log = CompactedLog(self.log) if request.read_compacted else self.log
        _, floor = await log.locate(
            request.start, initial, request.start_time_ms, inclusive=request.start_inclusive
        )
        return floor

    def _refuse_if_deleted(self, request: OpenConsumer) -> None:
        """Raise an error if the consumer expects a subscription that has been deleted.

        A reconnecting consumer is normally refused. It may create the subscription again in two
        cases:

        - It subscribes by pattern, so the whole topic may have been deleted and created again.
        - It has connected only to other partitions so far. Brokers of release 0.2 allow this.
        """
        if request.joining is Joining.AGREED:
            raise ConnectionFailed(
                f"cannot subscribe to {self._name}: the subscription was just deleted; try again"
            )
        had_it = request.return_token or not request.whole_topic
        if request.joining is Joining.RECONNECTING and had_it and not request.must_exist:
            raise missing_subscription(self._name, group_of(request.subscription))

    def check_subscription_limit(self) -> None:
        """Raise InvalidArgument if the topic has as many subscriptions as it may have."""
        if len(self.state.subscriptions) >= self._limits.subscriptions_per_topic:
            raise InvalidArgument(
                f"subscription limit of {self._name} reached"
                f" ({self._limits.subscriptions_per_topic:,} per topic;"
                " setting subscriptions_per_topic)"
            )
        limit = self.policies.max_subscriptions_per_topic
        if 0 < limit <= len(self.state.subscriptions):
            raise InvalidArgument(
                f"subscription limit of {self._name} reached ({limit:,}; policy"
                " max_subscriptions_per_topic); delete a subscription or raise the limit"
            )

    async def obtain_subscription(
        self,
        name: str,
        kind: SubscriptionKind,
        floor: int,
        settings: SubscriptionSettings,
        *,
        durable: bool = True,
        created_ms: int = 0,
    ) -> Subscription:
        """Return the named subscription, creating it if necessary, and wait until it is stored.

        The other arguments apply only to a new subscription. `floor` is the ordinal (message
        number) at which it starts. `created_ms` is its creation time, or 0 for now.
        """
        found = self.state.subscriptions.get(name)
        if found is None:
            unread = self.skipped.subscribing(name, floor) if durable else NO_UNREAD
            found = self.state.subscriptions[name] = self._make(name, kind, floor, durable=durable)
            found.unread = unread
            found.created_ms = created_ms or found.created_ms
            found.is_new = True
            created = SubscriptionCreated(name, kind, floor, found.created_ms)
            records = [created, *found.set_settings(settings)]
            if durable:
                found.created = asyncio.ensure_future(self._write(*records))
        if found.created is not None:
            await shield(found.created)  # concurrent callers wait for the same write
        return found

    def add_subscription(self, name: str, kind: SubscriptionKind, floor: int) -> Subscription:
        """Create the local copy of a subscription that is replicated from another cluster.

        It starts at the ordinal (message number) `floor`. This method does not wait until the
        subscription is stored.
        """
        self.skipped.subscribing(name, floor)
        record = SubscriptionCreated(name, kind, floor, self._clock.wall_ms())
        added = self.state.subscriptions[name] = self._restored_subscription(record)
        self.state.write(record, lambda _error: None)
        return added

    async def _reader(self, request: OpenConsumer) -> Subscription:
        log = CompactedLog(self.log) if request.read_compacted else self.log
        _, floor = await log.locate(
            request.start, request.initial_position, 0, inclusive=request.start_inclusive
        )
        reader = self._make("", request.kind, floor, durable=False)
        self._temporary.append(reader)
        return reader

    def _make(
        self, name: str, kind: SubscriptionKind, floor: int, *, durable: bool
    ) -> Subscription:
        return Subscription(
            self,
            self.log,
            name,
            kind,
            durable,
            floor,
            self._clock.wall_ms(),
            self._limits,
            self._clock,
        )

    def _restored_subscription(self, record: SubscriptionCreated) -> Subscription:
        return Subscription(
            self,
            self.log,
            record.name,
            record.kind,
            True,
            record.floor,
            record.created_ms,
            self._limits,
            self._clock,
        )

    async def delete_subscription(self, name: str) -> None:
        """Durably delete a subscription or a whole broadcast group. Raises SubscriptionNotFound.

        Cancelling the caller does not stop a deletion that has begun.
        """
        found = self.state.subscriptions.get(name)
        if found is None:
            members = self.state.subscriptions.members_of(name)
            if not members:
                raise SubscriptionNotFound(f"{self._name} has no subscription {name!r}")
            await asyncio.gather(*map(self.delete_subscription, members))
            return
        found.deleted = True
        self.replication.subscriptions.deleting(name)
        if found.durable:
            await shielded(self._delete(found))
        else:
            self._forget(found)

    async def _delete(self, subscription: Subscription) -> None:
        if subscription.delete_record is not None:
            try:
                await subscription.delete_record()  # otherwise a new partition would recreate it
            except MagnetarError as error:
                self.fail(error)
                raise
        subscription.is_deletion_appended = True
        await self._write(SubscriptionDeleted(subscription.name))
        self._forget(subscription)

    def _forget(self, subscription: Subscription) -> None:
        if self.state.subscriptions.get(subscription.name) is subscription:
            del self.state.subscriptions[subscription.name]
            self.forward_queues.forget(subscription.name)
            for feature in self.features:
                feature.subscription_deleted(subscription)
            self.quota.check_soon()
        self._served.pop(subscription, None)
        subscription.forgotten()

    def subscription_idle(self, subscription: Subscription) -> None:
        """Handle a subscription that has lost its last consumer. A non-durable subscription is
        removed.
        """
        self.touch()
        self._expiry_timer.check_soon()
        for feature in self.features:
            feature.wake()
        self._served.pop(subscription, None)
        if not subscription.durable:
            subscription.close()
            if subscription in self._temporary:
                self._temporary.remove(subscription)
            if self.state.subscriptions.get(subscription.name) is subscription:
                del self.state.subscriptions[subscription.name]
                self.forward_queues.forget(subscription.name)

    def durable_subscriptions(self) -> Iterator[Subscription]:
        """Return the durable subscriptions, which keep their backlog from being deleted."""
        return (one for one in self.state.subscriptions.values() if one.durable)

    def acknowledged_below(self) -> int:
        """Return the ordinal below which no client or peer needs a message."""
        return self.holds.kept_from(COMPACTION, FIRST_SUBSCRIPTION, SKIPPED)

    async def messages_erased(self) -> None:
        """Make dispatch forget the entries that it read before compaction erased messages."""
        for feature in self.features:
            feature.messages_erased()
        for subscription in [*self.subscriptions()]:
            await subscription.dispatcher.skip_erased()

    def owed_changed(self) -> None:
        """Check the backlog quota, because the size of the owed messages has changed."""
        self.quota.check_soon()

    def acknowledged(self, subscription: Subscription) -> None:
        """Notify the quota and replication that a subscription's acknowledgements are durable."""
        self.quota.moved(subscription)
        self.replication.acknowledged(subscription)

    def seeking(self, subscription: Subscription, floor: int) -> None:
        """Notify replication that a seek is about to move a subscription's cursor.

        `floor` is the ordinal (message number) to which the cursor moves.
        """
        self.replication.subscriptions.seeking(subscription.name, floor)
        self.replication.acknowledged(subscription)

    def rewound(self, subscription: Subscription, floor: int) -> None:
        self.replication.subscriptions.rewound(subscription.name, floor)
        self._expiry_timer.check_soon()

    def dropping(self, subscription: Subscription, below: int) -> None:
        self.replication.subscriptions.dropping(subscription.name, below)

    def peer_advanced(self) -> None:
        """Notify the backlog quota that more of the log has been replicated to another cluster."""
        self.quota.peer_advanced()

    def release_producers(self) -> None:
        """Wake the blocked producers, so that they check whether they may publish again."""
        self.publishing.release_waiters()
        self.replication.receiver.wake()

    def next_consumer_id(self) -> int:
        """Return a new consumer id, which is unique until the topic is unloaded."""
        self._consumer_ids += 1
        return self._consumer_ids

    async def until_reached(self, wait: EpochWait) -> None:
        """Wait until a subscription has reached a layout epoch in all partitions of the topic."""
        await self._site.until_reached(wait)

    def wake_dispatch(self) -> None:
        """Wake the dispatcher of every subscription that has consumers."""
        self._notify_scheduled = False
        for subscription in self._served:
            subscription.dispatcher.schedule()
        for feature in self.features:
            feature.wake()
        if self.fetcher is not None:
            self.fetcher.wake()

    # --- ownership

    def guarded_dispatch_blocked(self) -> Block | None:
        """Return why dispatch is paused for subscriptions that two brokers must not serve at once.

        They are paused while another broker might also be delivering this topic's messages. Return
        None if they are not paused.
        """
        if self._exclusive_held_back:
            return Block.HELD_BACK
        return None if self._session_gate.open else Block.SESSION_SUSPENDED

    def hold_back_exclusive(self, seconds: float) -> None:
        """Pause the subscriptions that must not be served by two brokers at once.

        The topic's previous owner may not know yet that it was replaced. The pause lasts for
        `seconds`, or until `resume_exclusive` is called.
        """
        self._exclusive_held_back = True
        self._held_back_end = asyncio.get_running_loop().call_later(seconds, self.resume_exclusive)

    def resume_exclusive(self) -> None:
        """End the pause that `hold_back_exclusive` began, because the previous owner has
        stopped.
        """
        if self._held_back_end is not None:
            self._held_back_end.cancel()
            self._held_back_end = None
        if self._exclusive_held_back:
            self._exclusive_held_back = False
            self.wake_dispatch()

    # --- state

    @property
    def terminated(self) -> bool:
        """Whether the topic permanently rejects new messages."""
        return self.publish_gate.terminated

    @property
    def state_problem(self) -> str | None:
        """The reason why writes to the state ledger are blocked, or None."""
        return self.log.managed.state.blocked_reason

    async def _write(self, *records: StateRecord) -> None:
        for record in records[:-1]:
            self.state.write(record, lambda _error: None)  # a failure also fails the last one
        await done(partial(self.state.write, records[-1]))

    def follow(self, policies: TopicPolicies, log_policy: LogPolicy) -> None:
        """Apply new policies. Producers learn of a new message size limit when they reconnect."""
        self.policies = policies.for_dead_letters() if self._has_dead_letters else policies
        self.publishing.policies_changed()
        self.replication.follow()
        self._dispatch_rate.follow(topic_limit(policies))
        self.subscribe_rate.follow(policies)
        for feature in self.features:
            feature.policies_changed()
        for subscription in self.subscriptions():
            subscription.policies_changed()
        self.quota.check_soon()
        self._expiry_timer.check_soon()
        self.log.managed.policy = log_policy

    def tenant_limits_changed(self) -> None:
        """Apply the tenant's new limits, now or at the end of `load`."""
        self._has_new_tenant_limits = not self._is_loaded
        if self._is_loaded and not self.closing:
            self.follow(self.policies, self.log.managed.policy)

    def unrecorded_bytes(self) -> int:
        """Return the size of the stored and pending messages that the topic's record omits."""
        managed = self.log.managed
        if not managed.persistent:
            return 0 if self.memory is None else self.memory.spilled_bytes
        in_log = sum(managed.bytes_of(one) for one in managed.record.ledgers if not one.size_bytes)
        return in_log + managed.schedule.size_bytes + self.publishing.pending_bytes

    async def maintain(self) -> None:
        """Run periodic maintenance.

        Expire messages, write a checkpoint, roll over and delete ledgers, and compact the state
        log. If a step cannot read the log, the others still run, and then its error is raised.
        """
        if self.closing:
            return
        if self.memory is not None:
            self.memory.log_dropped()
        self.state.forget_sources(self._clock.wall_ms())
        self.maintain_features()
        self.holds.refresh()
        self.skipped.maintain()
        with limited_wait():
            await self._expire_backlogs()
        self._expiry_timer.check_soon()
        if self.state.checkpoint_is_due:
            self.state.checkpoint(lambda _error: None)
        await self.log.managed.maintain()
        failures = await _read_failures(
            self.replication.maintain,
            self.quota.maintain,
            self.compactor.maintain,
            self.retention.apply,
        )
        self.offloader.maintain()
        failures += await _read_failures(self.layout.maintain, self.schedule.maintain)
        if self.state.snapshots.compaction_is_due:
            await self.state.compact()
        if not self.needs_owner:
            await self.backlogs.read_ages()  # for the topic's record, when it is unloaded
        if failures:
            raise failures[0]

    def maintain_features(self) -> None:
        """Run the features' periodic work, in which they store how far they have read the log."""
        for feature in self.features:
            feature.maintain()

    async def _expire_backlogs(self) -> None:
        for subscription in list(self.state.subscriptions.values()):
            try:
                await subscription.backlog_expiry.run()
                await subscription.flushed()  # so that the space can be freed in this run
            except MagnetarError as error:
                # The backlogs of other subscriptions may still be readable.
                _log.warning(
                    "%s, %s: removing expired messages was postponed: %s",
                    self._name,
                    subscription.name,
                    error,
                )

    # --- ending

    async def terminate(self) -> MessagePosition | None:
        """Make the topic reject new messages permanently, and return its last message's position,
        if any.
        """
        self.refuse_if_closing()
        last = await self.publish_gate.terminate(
            self.publishing.drained,
            lambda: self.refusal_for_delayed_messages("terminate it after that"),
        )
        self.wake_dispatch()
        return last

    def refusal_for_delayed_messages(self, otherwise: str) -> ResourceInUse | None:
        """Return the error to raise if delayed messages prevent terminating or deleting the topic.

        Return None if there are no delayed messages. The argument `otherwise` is the advice to
        include in the error message.
        """
        waiting = self.schedule.count
        return delayed_messages_error(self._name, waiting, otherwise) if waiting else None

    async def truncate(self, last_ledger: int | None = None) -> int:
        """Delete the topic's messages, and return how many were deleted.

        If `last_ledger` is given, messages in later ledgers are kept.
        """
        self.refuse_if_closing()
        for feature in self.features:
            await feature.truncated()
        if last_ledger is None:
            last_ledger = await close_ledgers(self.log)
        if last_ledger is None:
            return 0
        self.replication.truncating()
        async with self.owed.truncating(last_ledger), self.compactor.truncating(last_ledger):
            return await truncate(
                self.log,
                last_ledger,
                self.subscriptions(),
                self.write_checkpoint,
                self.replication.give_up_below,
            )

    async def mark_deleted(
        self, error: type[TopicNotFound] = TopicNotFound, *, keeps_limits: bool = False
    ) -> None:
        """Mark the topic as deleted in its record, and disconnect all producers and consumers.

        Raises LedgerFenced if another broker has taken the topic, which is then closed here.
        """
        await self.log.managed.mark_deleting(keeps_limits=keeps_limits)
        if not self.closed:
            self._end_sessions(error(f"{self._name} was deleted"))

    def fail(self, error: MagnetarError) -> None:
        """Close at once, because the log or the state ledger failed."""
        if self.closed:
            return
        self._counters.failed_topics += 1
        self._end_sessions(
            ConnectionFailed(
                f"{self._name} was closed on this broker; it is unknown whether messages in flight"
                f" were stored: {error}"
            )
        )

    def abandon(self) -> None:
        """Stop at once, because another broker owns the topic or the metadata session has ended."""
        if not self.closed:
            self._end_sessions(NotOwner(f"this broker lost {self._name}; look it up again"))

    async def close(self) -> None:
        """Close the topic gracefully.

        This stops publishing, waits for pending writes, flushes the state, closes the log and
        notifies the clients. The topic is closed even if this method raises.
        """
        for feature in self.features:
            await feature.hand_off()
        if self.closing:
            return
        for subscription in self.durable_subscriptions():
            subscription.absences.expire_all()  # the next owner would not know of these (I30)
        self.closing = True
        self.state.snapshots.stop()
        self._expiry_timer.close()
        self.forward_queues.close()
        self.replication.close()
        self.compactor.close()
        self.owed.close()
        self.offloader.close()
        self.schedule.stop()
        reason = NotOwner(f"{self._name} is moving to another broker; look it up again")
        try:
            async with asyncio.timeout(self._limits.drain_timeout_s):
                for subscription in self.subscriptions():
                    subscription.dispatcher.paused = True
                await all_done(subscription.flushed() for subscription in self.subscriptions())
                while (self.log.pending_entries or self.schedule.in_flight) and not self.closed:
                    await self._clock.sleep(0.002)
                for session in list(self.publishing.producers.values()):
                    session.flush()
                if not self.closed and self.state.checkpoint_is_due:
                    self.state.checkpoint(lambda _error: None)  # closing the log stores it
                if not self.closed:
                    await self.log.managed.close(self.successor)
                    if self.successor is not None:
                        reason = TopicMoved(str(reason), str(self.successor.address))
        except TimeoutError:
            raise OperationTimeout(
                f"timed out while closing {self._name}: it did not finish its pending writes"
            ) from None
        finally:
            if not self.closed:
                self._end_sessions(reason)

    def _end_sessions(self, error: MagnetarError) -> None:
        self.closing = self.closed = True
        self.state.snapshots.stop()
        self._tenant_quotas.leave(TopicName.parse(self._name), self)
        self.quota.close()
        self._expiry_timer.close()
        self.forward_queues.close()
        self.replication.close()
        self.pulls.close()
        self.compactor.close()
        self.owed.close()
        self.offloader.close()
        if self._held_back_end is not None:
            self._held_back_end.cancel()
        self.schedule.stop()
        if self.memory is not None:
            self.memory.ended()
        for feature in self.features:
            feature.close(error)
        self.publishing.end(error)
        if self.fetcher is not None:
            self.fetcher.wake()
        for subscription in self.subscriptions():
            subscription.close()
            subscription.fail(error)
            for consumer in list(subscription.consumers):
                consumer.end(error)
        self.log.managed.abandon(str(error))
        self._on_closed(self)
        free_when_unused(
            self,
            self.log,
            self.state,
            self.forward_queues,
            self.publishing,
            self.schedule,
            self.replication,
            self.pulls,
            *self.features,
        )


async def _read_failures(*steps: Callable[[], Awaitable[None]]) -> list[MagnetarError]:
    """Run the steps in turn, and return the errors of those that could not read a ledger."""
    failures: list[MagnetarError] = []
    for step in steps:
        try:
            with limited_wait():
                await step()
        except (EntryUnknown, EntryNotFound, LedgerNotFound, CorruptRecord) as error:
            failures.append(error)
    return failures
