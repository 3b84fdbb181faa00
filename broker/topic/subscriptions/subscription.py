"""A subscription: its cursor, its consumers, and their common settings.

`acknowledging` makes acknowledgements durable, and `broker.topic.dispatch` delivers messages. The
log is trimmed only up to the first message that is not durably acknowledged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import NamedTuple, Protocol

from broker.api.requests import (
    ConsumerEvent,
    HoldFailedKeys,
    InitialPosition,
    Joining,
    MessagePosition,
    OnDeliveries,
    OnEnded,
    OnEvent,
    OpenConsumer,
    Repositioned,
    SubscriptionKind,
    Withdrawn,
)
from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.dead_letter_port import DeadLetters
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.dispatch.expiry import Expiry
from broker.topic.dispatch.guard import DispatchGuard
from broker.topic.dispatch.mode import Mode
from broker.topic.dispatch.outcomes import ABORTED, Failure
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.dispatch.waiting import Wait
from broker.topic.log.chunk_positions import last_complete
from broker.topic.log.compacted_log import CompactedLog, ReadableLog
from broker.topic.log.epoch_gate import EpochWait
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.meters import Meters
from broker.topic.on_done import OnDone, done
from broker.topic.rates.rate_queue import RateQueue
from broker.topic.state.cursor import Cursor
from broker.topic.state.redelivery import History, RedeliveryCounts, records_of
from broker.topic.state.state_records import (
    Acknowledged,
    ConsumersCounted,
    CursorReset,
    EpochPassed,
    FilterSet,
    ForwardPlanned,
    InputsAborted,
    OptionsSet,
    Redelivered,
    SeeksCounted,
    StateRecord,
    SubscriptionCreated,
    Suspected,
)
from broker.topic.state.subscription_name import group_of, member_of
from broker.topic.state.transaction_records import PendingEntry
from broker.topic.state.transaction_state import Ranges
from broker.topic.subscriptions.aborts import Aborts
from broker.topic.subscriptions.absences import Absences
from broker.topic.subscriptions.acknowledging import Acknowledging
from broker.topic.subscriptions.agreement import (
    agreed_settings,
    check_read_compacted,
    settings_of,
    with_existing_policy,
)
from broker.topic.subscriptions.backlog_expiry import BacklogExpiry
from broker.topic.subscriptions.bounds import BoundMonitor
from broker.topic.subscriptions.dead_letter_recovery import DeadLetterRecovery
from broker.topic.subscriptions.epoch_order import EpochOrder
from broker.topic.subscriptions.expected_consumers import ExpectedConsumers
from broker.topic.subscriptions.group_members import GroupMembers
from broker.topic.subscriptions.start import kept_from
from broker.topic.subscriptions.subscription_filter import SubscriptionFilter
from broker.topic.subscriptions.subscription_options import SubscriptionOptions, holds
from ledger.offload.waiting import StoreUnavailable, limited_wait, short_wait
from ledger.position import Position
from magnetar.concurrency.together import all_done
from magnetar.dead_letter import default_dead_letter_topic
from magnetar.errors import (
    ConnectionFailed,
    ConsumerBusy,
    InvalidArgument,
    MagnetarError,
    SubscriptionNotFound,
)
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.topic import TopicName
from magnetar.unread import NO_UNREAD
from metadata.subscriptions import SubscriptionSettings
from serverlib.runtime.cycles import free_when_unused
from tenants.policies import TopicPolicies

_OF_A_QUEUE = SubscriptionKind.SHARED, SubscriptionSettings()


class SubscriptionHost(Protocol):
    """The members of `Topic` that `Subscription` uses."""

    policies: TopicPolicies
    dispatch_rates: tuple[RateQueue, ...]
    dispatch_guard: DispatchGuard
    meters: Meters

    @property
    def name(self) -> str: ...

    @property
    def dead_letters(self) -> DeadLetters: ...

    @property
    def terminated(self) -> bool:
        """Whether the topic permanently rejects new messages."""

    @property
    def state_problem(self) -> str | None:
        """The error that currently makes writes to the state ledger fail, or None."""

    def write_state(self, record: StateRecord, on_done: OnDone) -> None:
        """Append a record to the state ledger. A failure closes the topic."""

    async def delete_subscription(self, name: str) -> None: ...

    async def until_reached(self, wait: EpochWait) -> None: ...

    def acknowledged(self, subscription: Subscription) -> None:
        """Handle acknowledgements of this subscription that have become durable."""

    def seeking(self, subscription: Subscription, floor: int) -> None:
        """Prepare for a seek that is about to move the cursor to the offset `floor`."""

    def rewound(self, subscription: Subscription, floor: int) -> None:
        """Handle a completed seek, once the cursor's new offset `floor` is durable."""

    def dropping(self, subscription: Subscription, below: int) -> None:
        """Note that unconsumed messages before the offset `below` are being discarded."""

    def subscription_idle(self, subscription: Subscription) -> None:
        """Handle the departure of the subscription's last consumer."""

    def next_consumer_id(self) -> int: ...

    def check_consumer_limit(self) -> None:
        """Raise ConsumerBusy if the topic has reached its limit of consumers."""


class QueueOverrides(NamedTuple):
    """What a queue's rules replace in its subscription."""

    policies: TopicPolicies
    max_deliveries: int
    dead_letters: DeadLetters
    on_acknowledged: Callable[[Acknowledged], None]
    may_dispatch: bool = True


class Subscription:
    """One subscription of a topic.

    If `durable` is true, the subscription is stored in the state ledger. Each reader has its own
    subscription, whose name is empty.
    """

    def __init__(
        self,
        host: SubscriptionHost,
        log: TopicLog,
        name: str,
        kind: SubscriptionKind,
        durable: bool,
        floor: int,
        created_ms: int,
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._host = host
        self._log = log
        self._readable: ReadableLog = log
        """The log as the current or last consumers read it."""
        self._limits = limits
        self.current_overrides: Callable[[], QueueOverrides] | None = None
        self.name = name
        self.meters = host.meters
        self.transactions = log.transactions
        self.kind = kind
        self.durable = durable
        self.is_reader = not name
        """Also true for Pulsar's readers, whose subscriptions have a name."""
        self.created_ms = created_ms
        self.cursor = Cursor(floor, log.gaps)
        self.start = floor
        """The message offset at which the subscription started.

        The cursor treats earlier messages as acknowledged, although they may never have been
        delivered. If the true start is unknown, this is a later offset.
        """
        self.counts = RedeliveryCounts(recorded=durable)
        self.epoch = 0
        self.filter = SubscriptionFilter(self)
        self.options = SubscriptionOptions(self)
        self.expiry = Expiry(self, clock)
        self._partition = TopicName.parse(host.name).partition
        self.dispatcher = Dispatcher(
            self, log, limits, clock, self._mode(kind), host.dispatch_rates, tracked=bool(name)
        )
        self.backlog_expiry = BacklogExpiry(
            self, log, self.expiry, self.dispatcher.in_flight, clock
        )
        self._acknowledging = Acknowledging(
            self, self.dispatcher.outcomes, log, limits, clock, self.cursor.floor
        )
        self._bound_monitor = BoundMonitor(self, clock)
        self.dead_letter_recovery = DeadLetterRecovery(
            self, self.dispatcher.outcomes, log, limits, clock
        )
        self.epoch_order = EpochOrder(self, host.until_reached)
        self.aborts = Aborts(self, log.epoch if log.managed.persistent else 0)
        self.absences = Absences(self)
        self.expected = ExpectedConsumers(self)
        self.group_members = GroupMembers(self, log, clock, limits.pull.idle_s)
        self.delete_record: Callable[[], Awaitable[None]] | None = None
        """A function that deletes the subscription from the metadata store.

        It is None unless the subscription was created for all partitions of a partitioned topic.
        """
        self.unread = NO_UNREAD
        self.is_new = False
        """Whether this broker created the subscription, and no consumer has joined yet."""
        self.last_seek = ""
        """The id of the last admin operation that moved the cursors of all partitions.

        A retry of that operation is ignored.
        """
        self._start = asyncio.Lock()
        self._started = False
        self.deleted = False
        """Whether deletion has begun."""
        self.is_deletion_appended = False
        """Whether its deletion was appended to the state ledger, so that snapshots must omit it."""
        self._closed = False
        self._recalled = False
        self.dead_lettered_messages = 0
        self.exhausted_messages = 0
        """The messages that a share group has dropped at its limit of deliveries."""
        self.forward_plans: dict[str, ForwardPlanned] = {}
        """For each target topic, the unconfirmed batch of dead letters or redriven messages.

        A batch stays here until it is known whether the target topic stored the batch.
        """
        self.created: asyncio.Future[None] | None = None
        """Completes once a new durable subscription is stored. Await it before the first use."""

    def _mode(self, kind: SubscriptionKind) -> Mode:
        hold = holds(self.options.hold, kind) and bool(self.name)
        has_no_order = kind is SubscriptionKind.SHARED and not hold
        prioritized = has_no_order and self.policies.priority_dispatch
        fifo = hold and kind is SubscriptionKind.SHARED and self.options.hold is HoldFailedKeys.FIFO
        return Mode(kind, hold, self._partition, prioritized, fifo)

    @property
    def topic_name(self) -> str:
        return self._host.name

    @property
    def group(self) -> str:
        """The broadcast group that this subscription belongs to, or empty."""
        return group_of(self.name) if self.member else ""

    @property
    def member(self) -> str:
        """The member's name within its broadcast group, or empty."""
        return member_of(self.name)

    @property
    def consumers(self) -> list[ConsumerSession]:
        return self.dispatcher.consumers

    @property
    def in_use(self) -> bool:
        """Whether a consumer is connected or expected back."""
        return bool(self.consumers or self.expected)

    @property
    def reads_compacted(self) -> bool:
        return self._readable is not self._log

    @property
    def awaits_compacted(self) -> bool:
        run = self._log.compacted_run
        if run is None or self.cursor.floor >= run.horizon:
            return False
        return self.reads_compacted if self.consumers else bool(self.expected)

    @property
    def spans_partitions(self) -> bool:
        """Whether the subscription or reader belongs to a partitioned topic as a whole."""
        if self.name:
            return self.delete_record is not None
        return any(one.whole_topic for one in self.consumers)

    @property
    def waits_for_other_partitions(self) -> bool:
        return self.epoch_order.is_blocked

    @property
    def settings(self) -> SubscriptionSettings:
        options = self.options
        return SubscriptionSettings(
            self.filter.tags,
            self.filter.expression,
            options.hold,
            options.max_deliveries,
            options.dead_letter_topic,
            options.roles,
        )

    @property
    def abort_epoch(self) -> int:
        return self.aborts.epoch

    @property
    def durable_floor(self) -> int:
        """The offset before which all messages are durably acknowledged."""
        return self._acknowledging.durable_floor

    @property
    def is_cursor_durable(self) -> bool:
        return self._acknowledging.is_durable

    @property
    def backlog_messages(self) -> int:
        """The exact number of unacknowledged messages."""
        behind = self._log.messages_between(self.cursor.floor, self._log.end_ordinal)
        return max(0, behind - self.cursor.acknowledged_above_floor)

    @property
    def max_deliveries(self) -> int:
        """Number of deliveries before a message is dead-lettered, or 0 for no limit."""
        return (self.overrides or self.options).max_deliveries

    @property
    def dead_letter_roles(self) -> tuple[str, ...]:
        """The roles of the client that configured the dead-letter topic, or ().

        These roles must be allowed to publish to the dead-letter topic.
        """
        return self.options.roles

    @property
    def dead_letter_target(self) -> str:
        """The full name of the dead-letter topic."""
        if self.options.dead_letter_topic:
            return TopicName.parse(self.options.dead_letter_topic).full
        return default_dead_letter_topic(self.topic_name, group_of(self.name))

    @property
    def policies(self) -> TopicPolicies:
        return (self.overrides or self._host).policies

    @property
    def is_queue(self) -> bool:
        """Whether a queue's rules apply to the subscription."""
        return self.current_overrides is not None

    @property
    def dead_letters(self) -> DeadLetters:
        return (self.overrides or self._host).dead_letters

    @property
    def is_forwarding(self) -> bool:
        """Whether messages are still being dead-lettered or redriven to another topic."""
        return bool(
            self.forward_plans
            or self.dead_letter_recovery.running
            or self.dispatcher.waiting.messages[Wait.DEAD_LETTER]
        )

    @property
    def state_problem(self) -> str | None:
        """The error that currently makes writes to the state ledger fail, or None."""
        return self._host.state_problem

    # --- dispatch

    def wake(self) -> None:
        """Schedule a dispatch turn."""
        self.dispatcher.schedule()

    def policies_changed(self) -> None:
        """Apply the topic's new time to live, rates and limits."""
        if self._mode(self.kind).prioritized != self.dispatcher.mode.prioritized:
            for consumer in list(self.consumers):
                self.disconnect(consumer, ConnectionFailed("the policy priority_dispatch changed"))
        self.backlog_expiry.changed()
        self.dispatcher.throttle.follow(self.policies)
        self.dispatcher.offer_all()

    @property
    def overrides(self) -> QueueOverrides | None:
        """The rules of the queue that this subscription is, if any."""
        return None if self.current_overrides is None else self.current_overrides()

    def may_dispatch(self) -> bool:
        if self.current_overrides is not None and not self.current_overrides().may_dispatch:
            return False
        return not self._recalled and self.dispatch_blocked() is None

    def read_epoch(self, layout_epoch: int) -> None:
        """Let a reader continue with this layout epoch. A subscription ignores the request."""
        if layout_epoch and not self.name:
            self.epoch_order.set_epoch(layout_epoch)
            self.wake()

    def recall(self) -> None:
        """Stop dispatch permanently, because the topic is about to move to another broker.

        Consumers are asked to flush their acknowledgements and to release their prefetched
        messages.
        """
        self._recalled = True
        for consumer in self.consumers:
            if consumer.held:
                consumer.notify(ConsumerEvent.ACKNOWLEDGE_AT_ONCE)
                consumer.notify(ConsumerEvent.STANDS_BY)

    def dispatch_blocked(self) -> Block | None:
        """Return the reason why all dispatch is paused, or None.

        Either a limit is reached, or another broker may still be delivering this topic's messages.
        """
        limit = self.blocking_limit()
        if limit is None and self.name and self.dispatcher.mode.guarded:
            return self._host.dispatch_guard.blocked()
        return limit

    def blocking_limit(self) -> Block | None:
        """Return the limit that pauses all dispatch, if any."""
        if self.expiry.full:
            return Block.DEAD_LETTER_BOUND
        return Block.STATE_NOT_DURABLE if self._acknowledging.stalled else None

    def turn_ended(self) -> None:
        """Check the limits after a dispatch turn, and announce the end of a terminated topic."""
        self._bound_monitor.check()
        self.epoch_order.check()
        if self._host.terminated:
            self._notify_end()

    def _notify_end(self) -> None:
        if not self.dispatcher.delivered_everything:
            return
        if self.dispatcher.mode.sharing and self.backlog_messages:
            return  # unacknowledged messages may still be redelivered to any consumer
        for consumer in self.consumers:
            if not consumer.end_notified and self.dispatcher.is_active(consumer):
                consumer.end_notified = True
                consumer.notify(ConsumerEvent.END_OF_TOPIC)

    # --- consumers

    async def attach(
        self,
        request: OpenConsumer,
        deliver: OnDeliveries,
        ended: OnEnded,
        backlog_bytes: Callable[[], int],
        on_event: OnEvent,
    ) -> ConsumerSession:
        """Add a consumer, and return its session.

        Raises ConsumerBusy, and the errors of `agreed_settings`.
        """
        async with self._start:
            self.absences.replace(request.return_token)
            self.absences.refuse_if_reserved(request)
            self._refuse_if_busy(request.kind)
            wanted = settings_of(request, self.topic_name)
            if request.is_group_member:
                wanted = with_existing_policy(wanted, self.settings)
            settings = self.group_members.settings_with(request, wanted) or agreed_settings(
                self.settings, self, request.kind, wanted, request.joining
            )
            check_read_compacted(request, settings)
            if self.overrides and (request.kind, settings) != _OF_A_QUEUE:
                raise ConsumerBusy(
                    f"subscription {self.name!r} is a queue, so its consumers must be shared and"
                    " have no filter or dead-letter policy; otherwise use another subscription"
                )
            if self.consumers and request.read_compacted != self.reads_compacted:
                raise ConsumerBusy(
                    f"conflicting settings: subscription {self.name!r} is in use with"
                    f" read_compacted={self.reads_compacted}; use the same setting"
                )
            await self._store_settings(settings)
            if not self.consumers:
                await self._choose_log(request)
            mode = self._mode(request.kind)
            if mode != self.dispatcher.mode:
                self._started = False
            if not self._started:
                self.absences.clear()
                self.dispatcher.change_mode(mode)
                self.dispatcher.restart(await self._start_for(self.cursor.floor))
                self._started = True
            self._refuse_if_busy(request.kind)
            if not self.consumers:
                self.dispatcher.reader.filter = request.filter
            self.kind = request.kind
            if request.whole_entries and not (request.durable or self.durable):
                self.is_reader = mode.single_consumer
            number = self._host.next_consumer_id()
            session = ConsumerSession(
                self,
                number,
                request.consumer_name or f"consumer-{number}",
                deliver,
                ended,
                backlog_bytes,
                on_event,
                self._limits.frame_bytes,
            )
            session.host, session.whole_topic = request.host, request.whole_topic
            session.client = request.client
            session.entry_formats = request.entry_formats
            session.whole_entries = request.whole_entries
            session.cuts_erased = request.cuts_erased
            session.priority_level = request.priority_level
            session.follows_aborts = request.follows_aborts
            self.absences.admit(session, request, self._log.load_id)
            # Pulsar's clients do not say whether they reconnect.
            is_new = not (request.whole_entries or request.joining is Joining.RECONNECTING)
            is_alone = len(self.consumers) == 1 and not (self.absences or self.expected)
            if is_new and is_alone and not request.return_token:
                self.aborts.start_again()
            self.epoch_order.refresh()
            self.read_epoch(request.layout_epoch)
            if request.joining is Joining.RECONNECTING:
                self.expected.settle()
            self.expected.store_soon()
            if request.is_group_member:
                self.group_members.add(session, request.filter)
            return session

    async def _choose_log(self, request: OpenConsumer) -> None:
        if request.read_compacted != self.reads_compacted:
            self._readable = CompactedLog(self._log) if request.read_compacted else self._log
            self.dispatcher.read_from(self._readable)
            self._started = False
        if isinstance(self._readable, CompactedLog):
            # A reader that names a message has read up to it, and needs all later tombstones.
            resumes = request.start is not None and request.start.ledger_id >= 0
            if (self.is_new or not self.name) and not (resumes and request.start_ordinal is None):
                self._readable.begin_at(self.cursor.floor)
        elif self.name and self._log.compacted_run is not None:
            self.drop_below(await self._log.first_stored_ordinal() or 0)

    async def change_settings(self, settings: SubscriptionSettings) -> None:
        """Store settings that were chosen for all partitions of the topic.

        Consumers that use conflicting settings are disconnected, and get an error when they
        reconnect.
        """
        async with self._start:
            for consumer in list(self.consumers):
                try:
                    agreed_settings(settings, self, self.kind, self.settings, Joining.AGREED)
                except ConsumerBusy as error:
                    is_member = consumer in self.group_members.filters  # it can join again
                    self.disconnect(consumer, ConnectionFailed(str(error)) if is_member else error)
            await self._store_settings(settings)

    def set_settings(self, settings: SubscriptionSettings) -> list[StateRecord]:
        """Apply these settings in memory, and return the records to store."""
        before, records = self.settings, list[StateRecord]()
        if (settings.tags, settings.expression) != (before.tags, before.expression):
            self.filter.restore(FilterSet(self.name, settings.tags, settings.expression))
            records.append(FilterSet(self.name, settings.tags, settings.expression))
            self._started = False
        if settings != self.settings:
            options = OptionsSet(
                self.name,
                settings.hold_failed_keys,
                settings.max_deliveries,
                settings.dead_letter_topic,
                settings.roles,
            )
            self.options.restore(options)
            records.append(options)
        return records

    async def _store_settings(self, settings: SubscriptionSettings) -> None:
        records = self.set_settings(settings)
        if self.durable and records:
            await all_done(map(self.write, records))

    def _refuse_if_busy(self, kind: SubscriptionKind) -> None:
        name = group_of(self.name)
        if self.deleted:
            raise ConsumerBusy(f"subscription {name!r} is being deleted; try again")
        self._host.check_consumer_limit()
        if not self.consumers:
            return
        if kind is not self.kind:
            raise ConsumerBusy(
                f"conflicting subscription types: subscription {name!r} is in use as"
                f" {self.kind.name.lower()}, not as {kind.name.lower()}; use the same type or"
                " close its consumers"
            )
        if kind is SubscriptionKind.EXCLUSIVE:
            raise ConsumerBusy(f"exclusive subscription {name!r} already has a consumer")
        if kind is SubscriptionKind.BROADCAST:
            raise ConsumerBusy(
                f"member {self.member!r} of broadcast subscription {name!r} already has a consumer"
            )
        if 0 < (limit := self.policies.max_consumers_per_subscription) <= len(self.consumers):
            raise ConsumerBusy(
                f"consumer limit of subscription {name!r} reached ({limit:,}; policy"
                " max_consumers_per_subscription); close a consumer or raise the limit"
            )
        if len(self.consumers) >= self._limits.consumers_per_subscription:
            raise ConsumerBusy(
                f"consumer limit of subscription {name!r} reached"
                f" ({self._limits.consumers_per_subscription:,}; setting"
                " consumers_per_subscription)"
            )

    def connection_lost(self, session: ConsumerSession) -> None:
        """Handle a consumer's broken connection, and start its grace period if it can reconnect."""
        may_return = session.reports_begun or session.lost_access
        if self._closed or not may_return or session not in self.consumers:
            self.detach(session, lost=True)
            return
        self.absences.begin(session)
        if self.group_members.remove(session):
            self._started = False
        self.expected.expect()
        if not self.consumers:
            self._host.subscription_idle(self)

    def lost(self, session: ConsumerSession) -> None:
        """Redeliver the messages of a consumer that did not reconnect in time."""
        if self.dispatcher.has_untracked:
            self._started = False
        self.dispatcher.remove_absent(session, self.dispatcher.outcomes.take_back_lost)
        self._acknowledging.schedule_flush()

    def detach(self, session: ConsumerSession, *, lost: bool = False) -> None:
        """Remove a consumer, and redeliver its messages. `lost` means that its connection broke."""
        if session not in self.consumers:
            return
        if self._closed:
            self.consumers.remove(session)
            return
        if self.dispatcher.has_untracked:
            self._started = False
        # The messages may never have arrived, so one broken connection must not dead-letter them.
        self.dispatcher.leave(session, lost=lost and self.max_deliveries > 0)
        if self.group_members.remove(session):
            self._started = False
        self.expected.store_soon()
        self._acknowledging.schedule_flush()
        if not self.consumers:
            self._host.subscription_idle(self)

    def disconnect(self, session: ConsumerSession, error: MagnetarError) -> None:
        """End a consumer's session with an error, without counting its messages as failed."""
        self.group_members.expect(session)
        self.dispatcher.outcomes.take_back_unused(session, {})
        session.end(error)

    async def unsubscribe(self, session: ConsumerSession) -> None:
        """Delete the subscription. Raises ConsumerBusy unless `session` is its only consumer."""
        if not self.name:
            raise InvalidArgument("a reader has no subscription to delete")
        if self.consumers != [session]:
            raise ConsumerBusy(
                f"cannot unsubscribe: other consumers use subscription {self.name!r}"
            )
        self.close()
        await self._host.delete_subscription(self.name)

    def forgotten(self) -> None:
        """Close the subscription after its deletion.

        Pending acknowledgements succeed without a write.
        """
        self.close()
        self._acknowledging.complete(None)

    def close(self) -> None:
        """Stop all work, because the topic is closing or the subscription is being deleted."""
        self._closed = True
        self.absences.clear()
        self.expected.close()
        self.dead_letter_recovery.close()
        self.dispatcher.close()
        self._acknowledging.close()
        free_when_unused(self, self.dispatcher, self.dispatcher.sender)

    def fail(self, error: MagnetarError) -> None:
        """Fail the pending acknowledgements with `error`."""
        self._acknowledging.complete(error)

    # --- acknowledgements

    def acknowledge(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> None:
        """Acknowledge messages, and call `on_done` once the acknowledgements are durable."""
        if not self.name:
            on_done(None)
        elif cumulative is not None and (refusal := self.cumulative_refusal()):
            on_done(refusal)
        else:
            self._acknowledging.acknowledge(*self.since_seek(individual, cumulative), on_done)

    def cumulative_refusal(self) -> InvalidArgument | None:
        if self.dispatcher.mode.cumulative:
            return None
        why = (
            "earlier messages may be in flight to other consumers"
            if self.dispatcher.mode.sharing
            else "with hold_failed_keys, earlier messages may be waiting for a failed one"
        )
        return InvalidArgument(
            f"a {self.kind.name.lower()} subscription cannot acknowledge cumulatively: {why}"
        )

    async def entry_of(self, position: MessagePosition) -> StoredEntry | None:
        """Read the entry at a client's position, or return None if it is deleted."""
        return await self._acknowledging.entry_of(position)

    async def until_returned(self) -> None:
        """Wait until a cumulative acknowledgement would leave out all returned aborted inputs."""
        await self._acknowledging.until_returned()

    def release_pending(self, entries: Sequence[PendingEntry], floor: int) -> None:
        """Redeliver what an aborted transaction had acknowledged, cumulatively below `floor`."""
        outcomes = self.dispatcher.outcomes
        for one in entries:
            key = one.ledger_id, one.entry_id
            outcomes.release_pending(key, one.mask)
            if self.dispatcher.has_untracked and outcomes.span_of(key) is None:
                for part, before in self.counts.split(one.first_ordinal, one.mask):
                    failed = History(before.count + 1, reason=ABORTED.reason)
                    self.counts.set(one.first_ordinal, part, failed)
        self.aborts.redelivering(entries, floor)
        self._acknowledging.schedule_flush()

    def unsettled_before(self, floor: int, abort_epoch: int) -> Ranges:
        """Return the inputs of transactions that a cumulative acknowledgement must leave out.

        Those of open transactions count too, because an abort may be on its way.
        """
        found = self.aborts.overtaken_by(floor - 1, abort_epoch, is_exact=False)
        for first, mask in self.counts.pending.items():
            if first < floor:
                found.add_mask(first, mask)
        if self.cursor.floor < self.counts.pending_below:
            found.add(self.cursor.floor, self.counts.pending_below)
        return found

    def rewind_older_sdk(self) -> bool:
        """Redeliver everything to an SDK that does not follow aborts, and return if it was done.

        Only a new epoch makes it drop its queue. That would cancel pending acknowledgements and
        dead-lettering, as a seek does, so it is not done while there are any.
        """
        is_busy = self.counts.pending or self.is_forwarding or self.expiry.dead_lettering_messages
        is_older = any(x.held and x.reports_begun and not x.follows_aborts for x in self.consumers)
        if is_busy or not is_older or self.absences or self.dispatcher.has_untracked:
            return False
        self.epoch += 1
        if self.durable:
            self.write_state(SeeksCounted(self.name, self.epoch), lambda _error: None)
        for consumer in self.consumers:
            self.dispatcher.outcomes.take_back_unused(consumer, {})
            consumer.end_notified = False
            consumer.notify(Repositioned(self.epoch))
        self.aborts.start_again()
        self.dispatcher.offer_all()
        return True

    def start_again(self, session: ConsumerSession) -> None:
        if self.dispatcher.mode.cumulative and self.dispatcher.is_active(session):
            self.aborts.start_again()

    def since_seek(
        self, individual: Sequence[MessagePosition], cumulative: MessagePosition | None
    ) -> tuple[Sequence[MessagePosition], MessagePosition | None]:
        """Return the acknowledgements without those for messages delivered before the last seek.

        The seek may require these messages to be delivered again, and a late acknowledgement would
        prevent that.
        """

        def counts(position: MessagePosition) -> bool:
            return position.epoch is None or position.epoch >= self.epoch

        if not self.epoch:
            return individual, cumulative
        return [*filter(counts, individual)], (
            cumulative if cumulative is not None and counts(cumulative) else None
        )

    async def flushed(self) -> None:
        """Wait until all acknowledgements so far are durable. Write errors propagate."""
        await self._acknowledging.flushed()

    def dropping(self, below: int) -> None:
        """Report that the unconsumed messages before the offset `below` will be discarded.

        The broker discards messages by acknowledging them. This call keeps these acknowledgements
        from being replicated to other clusters.
        """
        if self.cursor.floor < below:
            self._host.dropping(self, below)

    def drop_below(self, ordinal: int) -> None:
        """Discard all messages before the offset `ordinal`, in this cluster only."""
        self.dropping(ordinal)
        self.acknowledge_below(ordinal)

    async def withdraw_below(self, ordinal: int) -> None:
        """Ask consumers to drop their prefetched messages before the offset `ordinal`.

        Call this after the cursor has skipped these messages.
        """
        if not self.consumers or (ordinal := self._log.gaps.end_before(ordinal)) < 1:
            return
        read = self._readable.next_readable if self.reads_compacted else self._log.next_stored
        entry = self._log.summary_ending_at(ordinal)
        if entry is None or self.reads_compacted:
            with suppress(StoreUnavailable), limited_wait():  # the skip itself has succeeded
                entry = await read(await self._readable.before_ordinal(ordinal - 1))
        if entry is not None and entry.first_ordinal < ordinal <= self.cursor.floor:
            index = ordinal - 1 - entry.first_ordinal
            for consumer in self.consumers:
                consumer.notify(Withdrawn(MessagePosition(entry.ledger_id, entry.entry_id, index)))

    def acknowledge_below(self, first_ordinal: int) -> None:
        """Acknowledge all messages before the offset `first_ordinal`."""
        self._acknowledging.acknowledge_below(first_ordinal)
        self.expiry.forget_below(self.cursor.floor)

    def acknowledge_range(self, first: int, end: int) -> None:
        """Acknowledge the messages with offsets in `range(first, end)` without delivering them.

        None of these messages may be in flight.
        """
        self._acknowledging.acknowledge_range(first, end)

    def acknowledge_removed(self, first: int, end: int) -> None:
        """Acknowledge a range of ordinals whose messages compaction has removed."""
        if self.name:
            self._acknowledging.acknowledge_range(max(first, self.cursor.floor), end)

    def acknowledge_skipped(self, entry: StoredEntry, mask: int) -> None:
        """Acknowledge messages that the filter rejected or that have expired."""
        key = (entry.ledger_id, entry.entry_id)
        self._acknowledging.acknowledge_mask(key, entry.first_ordinal, entry.count, mask)

    def acknowledge_ordinals(self, ranges: Iterable[tuple[int, int, int]]) -> None:
        """Acknowledge messages that were consumed in another cluster, even if in flight here.

        Each item of `ranges` is (first, end, bitmap). Bit i of the bitmap selects the message at
        offset `first + i`. A bitmap of -1 selects all of `range(first, end)`.
        """
        self._acknowledging.acknowledge_ordinals(ranges)

    def chunks_needed_before(self, floor: int) -> list[int]:
        return self.dispatcher.sender.chunk_tracker.needed_before(floor)

    def position_moved(self) -> None:
        """Notify the topic that acknowledgements have become durable."""
        self._host.acknowledged(self)
        self.epoch_order.check()

    # --- state

    def restore(
        self,
        record: (
            Acknowledged
            | CursorReset
            | Redelivered
            | FilterSet
            | OptionsSet
            | ForwardPlanned
            | Suspected
            | InputsAborted
            | ConsumersCounted
            | SeeksCounted
            | EpochPassed
        ),
    ) -> None:
        """Apply the next record of the state ledger."""
        match record:
            case Acknowledged():
                self.cursor.advance(record.floor)
                self.cursor.add_chunks(record.chunks)
                self.counts.forget_below(self.cursor.floor)
            case CursorReset():
                self.cursor.reset(record.floor)
                self.start = min(self.start, record.floor)
                self.counts.clear()
                self.forward_plans.clear()
                self.epoch_order.set_epoch(0)
                self.aborts.restore(InputsAborted(self.name, ()))
            case InputsAborted():
                self.aborts.restore(record)
            case EpochPassed():
                self.epoch_order.set_epoch(record.layout_epoch)
            case ForwardPlanned():
                self.forward_plans[record.target] = record
            case FilterSet():
                self.filter.restore(record)
            case OptionsSet():
                self.options.restore(record)
            case ConsumersCounted():
                self.expected.restore(record)
            case SeeksCounted():
                self.epoch = record.epoch
            case Redelivered():
                for counted in record.counts:
                    self.counts.restore(counted)
            case Suspected():
                for first, mask in record.marks:
                    self.counts.suspects.restore(first, mask)
        self._acknowledging.durable_floor = self.cursor.floor

    def pass_gaps(self) -> None:
        """Apply a gap that the topic has stored after the last `restore`."""
        self.cursor.set_gaps(self._log.gaps)
        self._acknowledging.durable_floor = self.cursor.floor

    def loaded(self, *, replicated: bool = False) -> None:
        """Finish recovery after the last `restore`."""
        self.counts.forget_acknowledged(self.cursor)
        self.aborts.loaded(self._log.end_ordinal)
        if not replicated:
            self.dead_letter_recovery.start()
        self.group_members.loaded()
        self.expected.loaded()

    def snapshot(self) -> list[StateRecord]:
        """Return the subscription's whole state as records for the state ledger."""
        floor = self.cursor.floor
        records: list[StateRecord] = [
            SubscriptionCreated(self.name, self.kind, min(self.start, floor), self.created_ms)
        ]
        if self.start < floor:  # peers treat consumed and skipped messages differently (G6)
            records.append(Acknowledged(self.name, floor, ()))
        if self.epoch:
            records.append(SeeksCounted(self.name, self.epoch))
        records += self.filter.snapshot()
        records += self.options.snapshot()
        records += self.expected.snapshot()
        records += self.epoch_order.snapshot()
        records += self.aborts.snapshot()
        records += self.forward_plans.values()
        chunks = self.cursor.chunks()
        for start in range(0, len(chunks), 256):
            part = tuple(chunks[start : start + 256])
            records.append(Acknowledged(self.name, self.cursor.floor, part))
        records += records_of(self.name, self.counts.snapshot())
        records += self.counts.suspects.snapshot(self.name)
        return records

    def write_state(self, record: StateRecord, on_done: OnDone) -> None:
        """Append a record to the state ledger."""
        if self.overrides and isinstance(record, Acknowledged):
            self.overrides.on_acknowledged(record)
        self._host.write_state(record, on_done)

    async def write(self, record: StateRecord) -> None:
        """Append a record to the state ledger, and wait until it is durable."""
        await done(partial(self._host.write_state, record))

    # --- redelivery, seek

    def negative(
        self,
        session: ConsumerSession,
        positions: Sequence[MessagePosition],
        *,
        delay_ms: int = 0,
        reason: str = "",
        counted: bool = True,
        is_final: bool = False,
    ) -> None:
        """Negatively acknowledge a consumer's messages, to redeliver them after `delay_ms`.

        If `counted` is true, their redelivery count is incremented.
        """
        if not self.name:
            return
        session.end_notified = False  # announce the end again after these redeliveries
        failure = Failure(counted, delay_ms / 1000, reason, is_final=is_final)
        if reason == ABORTED.reason:
            self._return_aborted(session, positions, failure)
            return
        limit = self._limits.acknowledge_positions
        self._fail_positions(session, positions[:limit], failure)
        if len(positions) > limit:
            self._acknowledging.spawn(self._fail_in_chunks(session, positions[limit:], failure))

    def _return_aborted(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        """Redeliver the inputs of a transaction that was aborted before they became pending."""
        entries, unknown = [], []
        for position in positions:
            key = position.ledger_id, position.entry_id
            if (span := self.dispatcher.outcomes.span_of(key)) is None:
                unknown.append(position)
                continue
            with suppress(InvalidArgument):  # negative acknowledgements get no response
                entries.append(PendingEntry(*key, *span, position.mask_of(span[1])))
                self.dispatcher.outcomes.take_back(session, key, entries[-1].mask, failure)
        if unknown and self.dispatcher.mode.cumulative:
            unknown = unknown[: self._limits.acknowledge_positions]
            self._acknowledging.spawn_return(self._return_untracked(entries, unknown, failure))
        if entries:
            self.aborts.redelivering(entries)
        self._acknowledging.schedule_flush()
        self.dispatcher.offer_all()

    async def _return_untracked(
        self, known: Sequence[PendingEntry], positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        epoch, entries = self.epoch, []
        for position in positions:
            entry = await self._acknowledging.returned_entry(position, lambda: epoch == self.epoch)
            if entry is not None:
                span = entry.first_ordinal, entry.count
                with suppress(InvalidArgument):
                    if mask := position.mask_of(entry.count) & ~self.cursor.mask(*span):
                        entries.append(PendingEntry(entry.ledger_id, entry.entry_id, *span, mask))
        if self.dispatcher.has_untracked:
            await self._take_back_untracked(positions, failure)
        if entries and epoch == self.epoch:
            self.aborts.redelivering([*known, *entries])

    async def _fail_in_chunks(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        """Redeliver a long list of messages in chunks, yielding to the event loop between them."""
        limit = self._limits.acknowledge_positions
        for start in range(0, len(positions), limit):
            await yield_to_loop()
            if not session.closed:
                self._fail_positions(session, positions[start : start + limit], failure)

    def _fail_positions(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        lost = []
        for position in positions:
            key = (position.ledger_id, position.entry_id)
            sent = self.dispatcher.in_flight.get(key)
            if sent is not None:
                with suppress(InvalidArgument):  # negative acknowledgements get no response
                    self.dispatcher.outcomes.take_back(
                        session, key, position.mask_of(sent.count), failure
                    )
            elif self.dispatcher.has_untracked:
                lost.append(position)
        if lost:
            self._acknowledging.spawn(self._take_back_untracked(lost, failure))
        self._acknowledging.schedule_flush()
        self.dispatcher.offer(session)

    async def _take_back_untracked(
        self, positions: Sequence[MessagePosition], failure: Failure
    ) -> None:
        restarts = self.dispatcher.restarts
        for position in positions:
            entry = await self._acknowledging.returned_entry(
                position, lambda: restarts == self.dispatcher.restarts
            )
            if restarts != self.dispatcher.restarts:
                return  # dispatch restarted, and redelivers them anyway
            if entry is None:
                continue
            try:
                mask = position.mask_of(entry.count)
            except InvalidArgument:
                continue
            mask &= ~self.cursor.mask(entry.first_ordinal, entry.count)
            mask &= ~self.dispatcher.outcomes.tracked_mask((entry.ledger_id, entry.entry_id))
            for part, before in self.counts.split(entry.first_ordinal, mask) if mask else ():
                self.dispatcher.outcomes.take_back_untracked(entry, part, before, failure)
        self._acknowledging.schedule_flush()
        self.dispatcher.schedule()

    async def seek(
        self,
        position: MessagePosition | None,
        initial: InitialPosition,
        publish_time_ms: int,
        *,
        inclusive: bool = True,
    ) -> int:
        """Seek to a message, a publish time, or the start or end of the topic.

        Return the new delivery epoch, which distinguishes later deliveries from those before the
        seek.
        """
        async with self._start:
            after, floor = await self._readable.locate(
                position, initial, publish_time_ms, inclusive=inclusive
            )
            if position is None and not self.consumers and self._log.compacted_run is not None:
                floor = min(floor, await kept_from(self._log, initial, publish_time_ms))
            if not self.deleted:
                self._host.seeking(self, floor)
            return await self._reset(after, floor)

    async def seek_ordinal(self, floor: int) -> None:
        """Seek to the first stored message at or after the offset `floor`."""
        async with self._start:
            after = await self._readable.before_ordinal(floor)
            if self.consumers or (run := self._log.compacted_run) is None or floor < run.start:
                floor = max(floor, await self._readable.ordinal_after(after))
            if not self.deleted:
                self._host.seeking(self, floor)
            await self._reset(after, floor)

    async def rewind(self, ordinal: int) -> None:
        """Move the cursor back to the offset `ordinal` or earlier.

        This applies a seek that was made in another cluster.
        """
        async with self._start:
            floor = min(ordinal, self.cursor.floor)
            await self._reset(await self._start_for(floor), floor)

    async def _start_for(self, floor: int) -> Position:
        """Return where dispatch starts. If the object store is slow, dispatch waits for it."""
        with short_wait():
            return await self._readable.before_ordinal(floor, exact=False)

    async def _reset(self, after: Position, floor: int) -> int:
        if self.deleted:  # the record could move a new subscription of the same name
            raise SubscriptionNotFound(f"subscription {self.name!r} was deleted during the seek")
        self.epoch += 1
        self.start = min(self.start, floor)
        self.absences.expire_all()
        self.dispatcher.paused = True
        if isinstance(self._readable, CompactedLog):
            self._readable.begin_at(floor)
        self.dispatcher.restart(after)
        self.epoch_order.set_epoch(0)
        self.cursor.reset(floor)
        floor = self.cursor.floor
        self.counts.clear()
        self.forward_plans.clear()
        self.dispatcher.outcomes.forget_dead_lettering()
        self.expiry.reset()
        self.aborts.start_again()
        self._acknowledging.forget_delta()
        self._started = True
        acknowledging = self._acknowledging
        acknowledging.durable_floor = min(acknowledging.durable_floor, floor)
        for consumer in self.consumers:
            consumer.end_notified = False
            consumer.notify(Repositioned(self.epoch))
        try:
            if self.durable:
                self.write_state(SeeksCounted(self.name, self.epoch), lambda _error: None)
                await self.write(CursorReset(self.name, floor))
                acknowledging.durable_floor = min(floor, self.cursor.floor)
                self._host.rewound(self, floor)
        finally:
            # Resume for the other consumers even if the caller was cancelled.
            self.dispatcher.paused = not self.consumers
            self.dispatcher.schedule()
        return self.epoch

    async def last_message(self) -> MessagePosition | None:
        """Return the position of the topic's newest complete message, or None if it has none."""
        if (entry := await self.last_entry()) is None:
            return None
        return MessagePosition(entry.ledger_id, entry.entry_id, entry.present.bit_length() - 1)

    @property
    def has_erased(self) -> bool:
        return self._log.managed.record.compaction.erased_below > 0

    async def last_entry(self) -> StoredEntry | None:
        """Return the newest entry that ends a message, or None if the topic has none.

        Without a backlog, this needs no object store, and the entry may then have no body.
        """
        summary = None if self.backlog_messages else self._log.last_summary()
        try:
            with nullcontext() if summary is None else short_wait():
                return await last_complete(await self._readable.last_entry(), self._readable)
        except StoreUnavailable:
            if summary is None:
                raise
            return summary

    async def acknowledged_through(self) -> Position:
        """Return the position before the first entry with an unacknowledged message."""
        return await self._readable.before_ordinal(self.cursor.floor)
