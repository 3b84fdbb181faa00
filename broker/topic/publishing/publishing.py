"""Manages a topic's producers, and appends their batches to the log.

A batch is validated, checked for duplicates and appended. It is acknowledged once an ack quorum of
bookies has stored it. The batches that arrive in one turn of the event loop share a `_Turn`, and
those that are stored together are confirmed together.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import repeat
from typing import Protocol

from broker.api.requests import (
    SHARED_ACCESS,
    Access,
    AccessMode,
    OnEnded,
    OnReceipts,
    Pace,
    Receipt,
)
from broker.api.transactions import ProducerEpoch, Status, TransactionInfo
from broker.settings import BrokerLimits
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.memory.share import Account
from broker.topic.meters import Meters
from broker.topic.on_done import OnDone
from broker.topic.publishing.batch_checks import refusal_of, verified_header
from broker.topic.publishing.confirmations import Confirmations, Stored
from broker.topic.publishing.delayed_intake import Intake, Verdict
from broker.topic.publishing.duplicates import Duplicates
from broker.topic.publishing.message_policies import is_encrypted, unencrypted_error
from broker.topic.publishing.producer_admission import ProducerAdmission
from broker.topic.publishing.producer_session import (
    Arrival,
    Arrived,
    ProducerSession,
    logs_receipts,
)
from broker.topic.publishing.publish_gate import PublishGate
from broker.topic.publishing.renumbering import Renumbering
from broker.topic.publishing.resends import settle_if_known
from broker.topic.publishing.storage_watch import StorageWatch
from broker.topic.publishing.throttle import PublishThrottle
from broker.topic.publishing.unordered_ids import Content
from broker.topic.rates.byte_budget import TOPIC_SHARE
from broker.topic.rates.tenant_quota import TenantQuota
from broker.topic.schedule.schedule import Schedule, ScheduleCounters
from broker.topic.state.deduplication import BatchInFlight, Deduplication, Source
from broker.topic.state.producer_access import ProducerAccess, ProducerGrant
from broker.topic.state.schedule_positions import SchedulePositions
from broker.topic.state.state_records import StateRecord
from broker.topic.traffic import TrafficCounter
from ledger.offload.waiting import StoreUnavailable, limited_wait
from ledger.position import Position
from magnetar import request_id
from magnetar.concurrency.waiters import Waiters
from magnetar.entry import EntryHeader, Flag, Formats, transaction_of
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    InvalidFrame,
    LayoutChanged,
    MagnetarError,
    NotSupported,
    PartitionNotFound,
    ProducerBusy,
    ProducerFenced,
    TransactionAborted,
)
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Buffer
from magnetar.topic import TopicName
from metadata.layouts import Layout
from metadata.levels import entry_formats
from tenants.policies import TopicPolicies

_GENERATED_NAME = re.compile(r"~\d")
"""Matches the names that a topic generates. Those that protocol handlers choose are used again."""
CLOSED_NAME_MS = 60_000
"""How long such a name is remembered after its client has closed the producer."""

NEVER_RESIZED = Layout(0)
STORED_POLL_S = 0.002
_RARE_FLAGS = Flag.DELIVER_AT | ~0xFFFF
"""A batch with one of these flags may be refused for its format."""

_Accepted = tuple[ProducerSession, Receipt, BatchInFlight, Buffer, EntryHeader]
"""A batch that is appended next."""


@dataclass(slots=True)
class _Turn:
    """What a topic finds out once for all batches that arrive in one turn of the event loop."""

    began_s: float
    level: int
    rare_flags: int
    """The `_RARE_FLAGS` that matter in a batch which a handler has encoded."""
    logs_receipts: bool
    room_bytes: int
    """How much more producers may send before the topic checks again whether they must wait."""


@dataclass(slots=True)
class TopicCounters:
    """Counters over all topics of a broker, for the metrics."""

    published_messages: int = 0
    """The messages stored for producers. A delayed message counts once, when it is scheduled."""
    published_batches: int = 0
    published_bytes: int = 0
    duplicate_batches: int = 0
    refused_batches: int = 0
    failed_topics: int = 0
    dropped_messages: int = 0
    """The number of messages that non-persistent topics dropped while still unacknowledged."""
    schedules: ScheduleCounters = field(default_factory=ScheduleCounters)


class PublishingHost(Protocol):
    """The members of `Topic` that `Publishing` uses."""

    policies: TopicPolicies
    publish_gate: PublishGate
    tenant_quota: TenantQuota
    meters: Meters
    closing: bool
    closed: bool

    @property
    def name(self) -> str: ...

    def refuse_if_closing(self) -> None:
        """Raise NotOwner if the topic is closing."""

    def touch(self) -> None:
        """Reset the topic's idle time."""

    def may_send_dead_letters(self, producer_name: str) -> bool:
        """Return whether `storing` must see this producer's batches."""

    def storing(self, producer_name: str, batch: Buffer) -> None: ...

    def messages_stored(self) -> None:
        """Wake the subscriptions."""

    def fail(self, error: MagnetarError) -> None:
        """Close the topic because its log failed."""

    async def write_checkpoint(self) -> None:
        """Write the changed deduplication state, and wait until it is durable."""


class PublishingState(Protocol):
    """The durable state that a topic keeps about its producers."""

    sources: Deduplication
    access: ProducerAccess
    schedule: SchedulePositions

    def write(self, record: StateRecord, on_done: OnDone) -> None: ...

    def checkpoint(self, on_done: OnDone) -> None: ...

    def entries_stored(self, count: int, size_bytes: int) -> None:
        """Add stored entries to the totals that trigger the next checkpoint."""


class Publishing:
    """The producers of one topic, and their batches that are being written."""

    def __init__(
        self,
        host: PublishingHost,
        log: TopicLog,
        state: PublishingState,
        schedule: Schedule,
        limits: BrokerLimits,
        clock: Clock,
        counters: TopicCounters,
        level: Callable[[], int],
    ) -> None:
        self._level = level
        self._host = host
        self._tenant = host.tenant_quota
        self._log = log
        self._state = state
        self._schedule = schedule
        self._limits = limits
        self._clock = clock
        self._counters = counters
        self.producers: dict[str, ProducerSession] = {}
        self.clients: set[object] = set()
        """The clients that publish through one of a broker's own producers."""
        self.layout = NEVER_RESIZED
        self.admission = ProducerAdmission(state.access, state.write, self._end_fenced)
        self.opening = 0
        """The number of producers that are opening or waiting for exclusive access."""
        self.confirmations = Confirmations(self._count_and_release)
        self.delayed = Intake(schedule, state.schedule, clock, self.confirmations.stored)
        self._renumbering = Renumbering(log, schedule, state)
        self.duplicates = Duplicates(log, clock)
        self.traffic = TrafficCounter(clock.monotonic_s())
        self._generated_names = 0
        self._held = Account(log.memory.writes, log.tenant, host.name)
        """Counts the batches that are held back until earlier writes finish."""
        self._turn: _Turn | None = None
        self._writing: deque[tuple[ProducerSession, Receipt, BatchInFlight, float]] = deque()
        """The batches that the log has not confirmed, and when the write of each began."""
        log.on_published = self._batches_stored
        self._waiters = Waiters()
        self._storage = StorageWatch(log, lambda: self.pending_bytes, self._hold_up)
        self.throttle = PublishThrottle(
            host.policies, host.tenant_quota, clock, self._admit_throttled, self.release_waiters
        )

    @property
    def name(self) -> str:
        """The topic's full name."""
        return self._host.name

    @property
    def congested(self) -> bool:
        """Whether all producers must wait.

        They wait while too many bytes are being written, the backlog quota blocks them, the topic
        is being terminated, or the memory for delayed messages is full.
        """
        return (
            self.pending_bytes > self._limits.pending_publish_bytes
            or self._host.publish_gate.holds
            or self._schedule.congested
        )

    @property
    def pending_bytes(self) -> int:
        """The bytes being written to the log or the schedule, or held back to keep their order."""
        return self._log.pending_bytes + self._schedule.pending_bytes + self._held.size_bytes

    def holds(self, session: ProducerSession) -> bool:
        """Return whether reading from this producer's stream must pause."""
        if self._host.closing:  # it drops all batches, and `until_released` would not wait
            return False
        writes = self._log.memory.writes
        is_low = writes.taken_bytes * TOPIC_SHARE <= writes.min_bytes
        if is_low and not session.held and (self._turn or self._begin_turn()).room_bytes > 0:
            return False
        return self._topic_holds(session) or not (is_low or self._has_memory_for(session))

    def _has_memory_for(self, session: ProducerSession) -> bool:
        size_bytes = self.pending_bytes + session.next_bytes
        is_small = size_bytes <= self._log.memory.writes.small_bytes
        return session.has_turn or is_small or self._log.has_memory

    def _topic_holds(self, session: ProducerSession) -> bool:
        is_behind = session.is_strict and bool(session.held)
        return self.congested or is_behind or session in self.throttle.waiting

    def pace_of(self, session: ProducerSession) -> Pace:
        limits = self.throttle.limits
        return Pace(
            min((one.messages for one in limits if one.messages > 0), default=0),
            min((one.size_bytes for one in limits if one.size_bytes > 0), default=0),
            session in self.throttle.throttled,
        )

    def policies_changed(self) -> None:
        self._turn = None
        if self.throttle.follow(self._host.policies):
            for session in self.producers.values():
                session.on_pace()

    def set_layout(self, layout: Layout) -> None:
        """Refuse new batches from the producers that route by another layout."""
        self.layout = layout
        for session in self.producers.values():
            session.check_layout()

    def loaded(self) -> None:
        """Start admitting producers after recovery."""
        self.admission.loaded(self._limits.exclusive_return_s)

    async def open_producer(
        self,
        name: str,
        epoch: int,
        reply: OnReceipts,
        ended: OnEnded,
        access: Access = SHARED_ACCESS,
        *,
        is_counted: bool = True,
    ) -> ProducerSession:
        """Open a producer.

        If `access` asks to wait for exclusive access, the call waits for that first. The call also
        waits until all batches from an earlier session with the same name are stored. The new
        session's `last_sequence_id` is therefore exact.

        Args:
            name: The producer's name. If it is empty, the broker generates a name.
            epoch: The producer epoch from the previous session, or 0 for a new producer.
            reply: Receives the receipts.
            ended: Called if the broker ends the session.
            access: The requested access mode.
            is_counted: Whether `max_producers_per_topic` applies to it.

        Raises:
            ProducerFenced: A newer producer has taken the name or the exclusive access.
            ProducerBusy: Other producers or `max_producers_per_topic` prevent the access.
            TopicTerminated: The producer is new, and the topic is terminated.
            InvalidArgument: The name is too long, or a limit of the broker is reached.
            NotSupported: The access is exclusive, and the topic is not persistent.
        """
        self._host.refuse_if_closing()
        created_ms = self._log.managed.record.created_ms
        self._check_access(access, created_ms)
        begins = not epoch  # a reconnecting producer still needs its receipts
        if begins:
            self._host.publish_gate.check_open()
        new_name = not name or access.has_generated_name
        if not name:
            self._generated_names += 1
            name = f"~{self._log.load_id}-{self._generated_names}"
        elif len(name.encode()) > 1024:
            raise InvalidArgument("the producer name is longer than 1024 bytes")
        if len(self.producers) >= self._limits.producers_per_topic and name not in self.producers:
            raise InvalidArgument(
                f"producer limit of {self.name} reached ({self._limits.producers_per_topic:,} per"
                " topic; setting producers_per_topic)"
            )
        self._check_name(name, access)
        self._state.sources.check(name, epoch, new_name=new_name)
        self._check_quota(access)
        self.opening += 1
        try:
            grant = await self.admission.enter(name, access)
            try:
                self._host.refuse_if_closing()
                if begins:
                    self._host.publish_gate.check_open()
                self._check_quota(access)
                if is_counted and name not in self.producers and (busy := self._limit_refusal()):
                    raise busy
                self._check_name(name, access)
                known = self._state.sources.get(name)
                # A producer receives its epoch only once the epoch is durable.
                new_epoch = begins or known is None or known.epoch != epoch
                source = self._state.sources.open(
                    name, epoch, new_name=new_name, now_ms=self._clock.wall_ms()
                )
                if known is None and not source.automatic:
                    source.partitions = access.partitions
                session = ProducerSession(
                    self,
                    source,
                    grant,
                    reply,
                    ended,
                    self._host.policies.max_message_size_bytes,
                )
                session.topic_created_ms = created_ms
                session.is_counted = is_counted
                session.may_send_dead_letters = self._host.may_send_dead_letters(name)
                session.keeps_partition = access.keeps_partition
                session.set_layout(access.layout)
            except BaseException:
                self.admission.leave(grant, permanently=not access.topic_epoch)
                raise
            await self._take_name(session, new_epoch=new_epoch, permanently=not access.topic_epoch)
        finally:
            self.opening -= 1
        if TopicName.parse(self.name).partition < 0:  # otherwise another one may still refuse it
            self.admission.forget_displaced()
        return session

    def _check_access(self, access: Access, created_ms: int) -> None:
        """Refuse a kind of producer that this topic cannot have, or one of a removed partition."""
        if access.mode is not AccessMode.SHARED and not self._log.managed.persistent:
            raise NotSupported(
                f"{self.name} is not persistent, so it cannot have an exclusive producer; use a"
                " persistent topic, or a shared producer"
            )
        if access.is_unencrypted and self._host.policies.encryption_required:
            raise unencrypted_error(self.name)
        if self.layout.epoch and access.topic_created_ms not in (0, created_ms):
            raise PartitionNotFound(f"{self.name} was removed, and has been added again")

    def _check_name(self, name: str, access: Access) -> None:
        if not access.takes_name_over and name in self.producers:
            raise ProducerBusy(
                f"a producer named {name!r} is connected to {self.name} already; close it, or use"
                " another name"
            )

    def source_of(self, session: ProducerSession, *, delayed: bool) -> Source:
        """Return a producer's deduplication state in the schedule or in the log."""
        in_log = session.source
        return self._state.schedule.sources.counterpart(in_log) if delayed else in_log

    async def restart_unless_resent(
        self,
        session: ProducerSession,
        sequence_id: int,
        is_resent: Callable[[Content], bool],
        *,
        delayed: bool,
    ) -> bool:
        return await self._renumbering.restart_unless_resent(
            session, sequence_id, is_resent, delayed=delayed
        )

    def sources_of(self, session: ProducerSession) -> tuple[Source, ...]:
        in_schedule = self._state.schedule.sources.get(session.producer_name)
        return (session.source,) if in_schedule is None else (session.source, in_schedule)

    @property
    def restored_below(self) -> int:
        return self._log.gaps.restored_below

    @property
    def policies(self) -> TopicPolicies:
        return self._host.policies

    def rate_debt_s(self) -> float:
        return self.throttle.debt_s()

    async def first_ordinal_of(self, receipt: Receipt) -> int:
        if receipt.entry_id < 0 or not self._log.has_ledger(receipt.ledger_id):
            return -1
        try:
            with limited_wait():
                return (await self._log.entry_at(receipt.ledger_id, receipt.entry_id)).first_ordinal
        except StoreUnavailable:  # the producer's later batches must not wait for the store
            return -1

    def _check_quota(self, access: Access) -> None:
        if access.checks_quota and (refusal := self._host.publish_gate.quota_refusal()):
            raise refusal

    def add_client(self, client: object) -> ProducerBusy | None:
        """Add one of `clients`, or return an error if that exceeds `max_producers_per_topic`."""
        if client not in self.clients:
            if (refusal := self._limit_refusal()) is not None:
                return refusal
            self.clients.add(client)
        return None

    def _limit_refusal(self) -> ProducerBusy | None:
        limit = self._host.policies.max_producers_per_topic
        if 0 < limit <= len(self.clients) + sum(one.is_counted for one in self.producers.values()):
            return ProducerBusy(
                f"producer limit of {self.name} reached ({limit:,}; policy"
                " max_producers_per_topic); close a producer or raise the limit"
            )
        return None

    async def _take_name(
        self, session: ProducerSession, *, new_epoch: bool, permanently: bool
    ) -> None:
        """Register the session under its producer name, ending any older session with that name.

        Wait until the older session's batches and the new producer epoch are durable. If this
        fails, the new session is closed, and `permanently` is passed to its `close` method.
        """
        name, source = session.producer_name, session.source
        before = self.producers.pop(name, None)
        if before is not None:
            before.end(_taken_over(name, before.producer_epoch == source.epoch))
            source.idle_since_ms = 0
        self.producers[name] = session
        try:
            if source.in_flight:
                await self._stored(source.in_flight[-1])
            if (delayed := self.delayed.in_flight(name)) is not None:
                await self._stored(delayed)
            if new_epoch and not source.automatic:
                await self._host.write_checkpoint()
            self._host.refuse_if_closing()
            if session.closed:
                raise session.grant.fenced or _taken_over(
                    name, session.producer_epoch == source.epoch
                )
        except BaseException:
            session.close(permanently=permanently)
            raise
        session.last_sequence_id = max(source.last_stored, self.delayed.last_stored(name))

    def _end_fenced(self, grants: tuple[ProducerGrant, ...]) -> None:
        """End the sessions of fenced producers at once."""
        out = {grant: grant.fenced for grant in grants}
        for session in list(self.producers.values()):
            error = out.get(session.grant)
            if error is not None:
                session.end(error)

    async def _stored(self, batch: BatchInFlight) -> None:
        """Wait until this batch is stored. Raises NotOwner if the topic closes first."""
        is_stored = False

        def stored(_place: Position) -> None:
            nonlocal is_stored
            is_stored = True

        batch.waiting.append(stored)
        while not is_stored:
            self._host.refuse_if_closing()
            # Woken as well by every other batch, and by the end of the topic.
            await self._waiters.wait()

    def producer_closed(
        self, session: ProducerSession, *, permanently: bool, expected: bool = False
    ) -> None:
        """Remove a producer whose stream has ended.

        If `expected` is true, the producer was asked to reconnect, so its access is reserved for
        `exclusive_return_s`.
        """
        self._host.touch()
        self._drop_held(session)
        self.throttle.leave(session)
        if expected:
            self.admission.reserve(session.grant, self._limits.exclusive_return_s)
        else:
            self.admission.leave(session.grant, permanently=permanently)
        if self.producers.get(session.producer_name) is session:
            del self.producers[session.producer_name]
            idle_since_ms = self._clock.wall_ms()
            if session.is_finished and _GENERATED_NAME.match(session.producer_name):
                # Short-lived producers would otherwise fill the table.
                idle_since_ms -= self._limits.automatic_source_idle_ms - CLOSED_NAME_MS
            self._state.sources.closed(session.source, idle_since_ms)

    def publish_all(self, arrivals: Sequence[Arrival]) -> dict[ProducerSession, InvalidFrame]:
        """Validate batches, and store each or reject it with an error receipt.

        Return the sessions that have sent a malformed batch. Their later batches are dropped.
        """
        malformed: dict[ProducerSession, InvalidFrame] = {}
        if self._host.closing:
            return malformed
        turn = self._turn or self._begin_turn()
        policies = self._host.policies
        is_unrestricted = not (
            self.throttle.on or self._host.publish_gate.may_refuse or policies.encryption_required
        )
        accepted: list[_Accepted] = []
        for session, batch, known_header in arrivals:
            if session.closed or session.barred or session in malformed:
                continue
            session.has_turn = False
            turn.room_bytes -= (size_bytes := len(batch))
            max_bytes = session.own_max_bytes or policies.max_message_size_bytes
            try:
                header = known_header or verified_header(batch, max_bytes)
                receipt = Receipt(header.first_sequence_id, header.count)
                session.receipts.append(receipt)
                if turn.logs_receipts:
                    receipt.request_id = request_id.of_batch(batch)
                if (
                    is_unrestricted
                    and size_bytes <= max_bytes
                    and header.uncompressed_bytes <= max_bytes
                    and not header.flags & (turn.rare_flags if known_header else _RARE_FLAGS)
                    and not (session.has_delayed or session.outdated)
                    and not session.may_send_dead_letters
                    and header.producer_name == (source := session.source).name
                    and header.first_sequence_id > source.last_pushed
                ):
                    accepted.append((session, receipt, source.push_batch(header), batch, header))
                    continue
                earlier = accepted
                accepted = []
                self._append(earlier)
                self._examine(session, (receipt, batch, header), max_bytes, turn.level)
            except InvalidFrame as error:
                malformed[session] = error
            except BaseException:
                self._append(accepted)  # their producers' names are in use until they are stored
                raise
        self._append(accepted)
        return malformed

    def _examine(
        self, session: ProducerSession, arrived: Arrived, max_bytes: int, level: int
    ) -> None:
        """Handle a batch that may have to wait, be a duplicate, or be refused."""
        if self._host.closing:
            return
        self.admission.forget_displaced()
        receipt, batch, header = arrived
        refusal = refusal_of(
            session,
            batch,
            header,
            max_bytes=max_bytes,
            is_persistent=self._log.managed.persistent,
            level=level,
        )
        if refusal is not None:
            self._refuse(session, receipt, refusal)
            return
        session.has_delayed |= header.delayed
        if self.throttle.on:
            if not session.is_strict:
                self.throttle.submit(session, arrived)
                return
            self.throttle.charge(header.count, len(batch))
        if session.has_delayed:
            self._admit(session, arrived)
        else:
            self._take(session, arrived)

    def _append(self, accepted: list[_Accepted]) -> None:
        if not accepted:
            return
        self.admission.forget_displaced()
        sessions, receipts, in_flight, batches, headers = zip(*accepted, strict=True)
        began_s = (self._turn or self._begin_turn()).began_s
        self._writing.extend(zip(sessions, receipts, in_flight, repeat(began_s)))
        self._log.append_published(batches, headers)

    def _begin_turn(self) -> _Turn:
        level = self._level()
        is_limited = self.throttle.on or self._host.publish_gate.may_refuse or self.congested
        self._turn = _Turn(
            began_s=self._clock.monotonic_s(),
            level=level,
            rare_flags=0 if entry_formats(level) == Formats.ALL else _RARE_FLAGS,
            logs_receipts=logs_receipts(),
            room_bytes=0 if is_limited else self._limits.pending_publish_bytes - self.pending_bytes,
        )
        asyncio.get_running_loop().call_soon(self._end_turn)
        return self._turn

    def _end_turn(self) -> None:
        self._turn = None
        if self.pending_bytes and not self._host.closed:
            self._storage.appended()

    def _admit_throttled(self, session: ProducerSession, arrived: Arrived) -> None:
        if not (session.barred or self._host.closing):
            try:
                self._admit(session, arrived)
            except InvalidFrame as error:  # the caller is a timer, or another producer
                session.end(error)

    def _admit(self, session: ProducerSession, arrived: Arrived) -> None:
        _, batch, header = arrived
        if session.held or self._waits_for_other_chain(session, header):
            session.held.append(arrived)
            self._held.set(self._held.size_bytes + len(batch))
            return
        self._take(session, arrived)

    def _waits_for_other_chain(self, session: ProducerSession, header: EntryHeader) -> bool:
        """Return whether the batch must wait for the producer's writes to another ledger.

        Delayed batches are written to the schedule's ledger, and immediate batches to the log.
        Deduplication requires a producer's sequence ids to be stored in order. A batch of one kind
        therefore waits for pending writes of the other kind. The session resumes automatically
        after those writes.
        """
        other = self._newest_in_flight(session, delayed=not header.delayed)
        if other is None:
            return False
        other.waiting.append(lambda _place: self._resume_held(session))
        return True

    def _newest_in_flight(self, session: ProducerSession, *, delayed: bool) -> BatchInFlight | None:
        if delayed:
            return self.delayed.in_flight(session.producer_name)
        return session.source.in_flight[-1] if session.source.in_flight else None

    def _resume_held(self, session: ProducerSession) -> None:
        while session.held and not (session.closed or session.barred or self._host.closing):
            _, batch, header = session.held[0]
            if self._waits_for_other_chain(session, header):
                return
            self._held.set(self._held.size_bytes - len(batch))
            self._take(session, session.held.popleft())
        self._drop_held(session)

    def _drop_held(self, session: ProducerSession) -> None:
        self._held.set(self._held.size_bytes - sum(len(batch) for _, batch, _ in session.held))
        session.held.clear()

    def _take(self, session: ProducerSession, arrived: Arrived) -> None:
        receipt, batch, header = arrived
        if header.flags & Flag.DELIVER_AT:
            self._publish_later(session, receipt, batch, header)
            return
        source = session.source
        try:
            if (self._host.policies.deduplication or session.is_strict) and settle_if_known(
                session, receipt, source, batch, header
            ):
                self._counters.duplicate_batches += 1
                self.duplicates.add(source, batch, header)
                return
        except InvalidArgument as error:
            self._refuse(session, receipt, error)
            return
        may_refuse = session.outdated or self._host.publish_gate.may_refuse
        if may_refuse and self._refuses(session, receipt):
            return
        if self._host.policies.encryption_required and self._refuses_unencrypted(session, arrived):
            return
        if header.flags & Flag.TRANSACTION and not self._joins_transaction(session, arrived):
            return
        if session.may_send_dead_letters:
            self._host.storing(source.name, batch)
        if self._tenant.max_storage_bytes and self._log.managed.persistent:
            self._tenant.storage_bytes += len(batch)
        in_flight = source.push_batch(header)
        if header.flags & Flag.TRANSACTION:
            in_flight.transaction_id = transaction_of(batch, header)
        self._append([(session, receipt, in_flight, batch, header)])

    def _joins_transaction(self, session: ProducerSession, arrived: Arrived) -> bool:
        """Note the batch that is appended next, unless its transaction is not open (X2)."""
        receipt, batch, header = arrived
        transaction_id, state = transaction_of(batch, header), self._log.transactions
        if (found := state.open.get(transaction_id)) is not None and found.status is Status.OPEN:
            first = self._log.next_ordinal
            state.appended(transaction_id, first, first + header.count)
            return True

        def refuse(error: MagnetarError | None) -> None:
            if error is None:  # otherwise the topic is closing, which ends the session
                problem = (
                    f"the batch's transaction is not open in {self.name}; it may have timed out"
                )
                self._refuse(session, receipt, TransactionAborted(problem))

        session.barred |= session.stops_at_refusal
        self._state.checkpoint(refuse)  # it may be open at a newer owner
        return False

    def transaction_of(self, producer: ProducerEpoch) -> TransactionInfo | None:
        found = self._log.transactions.of_producer(producer)
        return None if found is None else found.info

    def _publish_later(
        self, session: ProducerSession, receipt: Receipt, batch: Buffer, header: EntryHeader
    ) -> None:
        try:
            verdict = self.delayed.take(
                session,
                receipt,
                batch,
                header,
                self._host.policies.deduplication or session.is_strict,
                lambda: (
                    self._refuses(session, receipt)
                    or self._refuses_unencrypted(session, (receipt, batch, header))
                ),
            )
        except (InvalidArgument, NotSupported) as error:
            self._refuse(session, receipt, error)
            return
        self._storage.appended()
        if verdict is Verdict.KNOWN:
            self._counters.duplicate_batches += 1
            self.duplicates.add(self.source_of(session, delayed=True), batch, header)
        elif self._tenant.max_storage_bytes and receipt.error is None:
            self._tenant.storage_bytes += len(batch)

    def _refuses(self, session: ProducerSession, receipt: Receipt) -> bool:
        """Return whether a batch is refused. Call this only for one that is no duplicate (Z1)."""
        if session.outdated:
            session.settle(receipt, error=LayoutChanged(f"{self.name} was resized"))
            return True
        return self._host.publish_gate.refuses(partial(self._refuse, session, receipt))

    def _refuses_unencrypted(self, session: ProducerSession, arrived: Arrived) -> bool:
        receipt, batch, header = arrived
        if session.is_exempt or not self._host.policies.encryption_required:
            return False
        with suppress(InvalidFrame):
            if is_encrypted(batch, header):
                return False
        self._refuse(session, receipt, unencrypted_error(self.name))
        return True

    def _refuse(self, session: ProducerSession, receipt: Receipt, error: MagnetarError) -> None:
        self._counters.refused_batches += 1
        session.barred |= session.stops_at_refusal
        session.settle(receipt, error=error)

    def _batches_stored(self, entries: list[StoredEntry], error: MagnetarError | None) -> None:
        take = self._writing.popleft
        written = [take() for _ in entries]
        if error is not None:
            self._host.fail(error)
        if error is not None or self._host.closed:
            return
        remember = self._state.sources.stored
        stored: list[Stored] = []
        awaited = []
        total_bytes = 0
        for entry, (session, receipt, in_flight, began_s) in zip(entries, written, strict=True):
            remember(session.source, in_flight, entry.ledger_id, entry.entry_id)
            total_bytes += (size_bytes := len(entry.body))
            stored.append((entry.count, size_bytes, began_s))
            receipt.first_ordinal = entry.first_ordinal
            session.settle(receipt, entry.ledger_id, entry.entry_id)
            if in_flight.waiting:
                awaited.append((in_flight, entry.position))
        self.confirmations.stored_all(stored)
        # From here on, a checkpoint may be written. It covers all these entries, so it must have
        # the sequence ids of all.
        for in_flight, position in awaited:
            for waiting in in_flight.waiting:
                waiting(position)
        self._state.entries_stored(len(entries), total_bytes)
        self._host.messages_stored()

    def _count_and_release(self, stored: Sequence[Stored]) -> None:
        """Count batches stored in the log or the schedule, and wake producers that may continue."""
        meters, now_s = self._host.meters, self._clock.monotonic_s()
        counts, sizes, times_s = zip(*stored, strict=True)
        messages = sum(counts)
        size_bytes = sum(sizes)
        durations_s = [now_s - began_s for began_s in times_s]
        self._counters.published_batches += len(stored)
        self._counters.published_messages += messages
        self._counters.published_bytes += size_bytes
        self.traffic.count(messages, size_bytes)
        meters.incoming.count(messages, size_bytes)
        meters.batch_bytes.observe_all(sizes)
        meters.publish_seconds.observe_all(durations_s)
        if self._log.managed.persistent:
            self._log.memory.writes.written(size_bytes, durations_s[-1])
        self.release_if_below_limit()

    async def until_stored(self, ordinal: int) -> None:
        """Wait until the messages before `ordinal` are stored. Raises NotOwner."""
        while self._log.end_ordinal < ordinal:
            self._host.refuse_if_closing()
            await self._clock.sleep(STORED_POLL_S)

    async def drained(self) -> None:
        """Wait until all appended batches are stored. Raises NotOwner if the topic closes first."""
        while self._log.pending_entries or self._schedule.pending_bytes:
            self._host.refuse_if_closing()
            await self._waiters.wait()

    def release_if_below_limit(self) -> None:
        """Wake the waiting producers if the pending bytes have fallen to half the limit."""
        if self.pending_bytes <= self._limits.pending_publish_bytes // 2:
            self.release_waiters()

    async def until_released(self, session: ProducerSession) -> None:
        """Wait until the producer may send again, or until the topic closes."""
        while self.holds(session) and not self._host.closing:
            if session.has_turn or self._topic_holds(session):
                await self._waiters.wait()
            else:
                await self._log.wait_for_memory()
                session.has_turn = True

    def _hold_up(self, reason: str) -> None:
        for session in self.producers.values():
            session.hold_up(reason)

    def end(self, error: MagnetarError) -> None:
        """End all open and waiting producers with `error`, because the topic is closing."""
        self.confirmations.count_now()
        self._storage.close()
        self.admission.close(error)
        self.release_waiters()
        for producer in list(self.producers.values()):
            producer.end(error)

    def limits_changed(self) -> None:
        self._turn = None
        self.release_waiters()

    def release_waiters(self) -> None:
        """Wake every task that is waiting for writes or capacity, so that it checks again."""
        self._waiters.wake()


def _taken_over(name: str, same_producer: bool) -> MagnetarError:
    """Return the error for a session that was replaced by a newer session with the same name.

    If another producer took the name, the error is ProducerFenced. If both sessions belong to the
    same producer, the error is retryable: the newer session may be just a stale connection attempt
    that arrived late.
    """
    if same_producer:
        return ConnectionFailed(
            f"a newer stream of producer {name!r} replaced this one; open it again"
        )
    return ProducerFenced(f"a newer producer took over the name {name!r}")
