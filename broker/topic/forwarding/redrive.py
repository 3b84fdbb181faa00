"""Moves dead letters back to their original topics. This operation is called a *redrive*.

Each message is published exactly once, and then acknowledged in a subscription on the dead-letter
topic. That subscription stores the progress, so an interrupted redrive continues where it stopped
when it is started again. If the request has a filter, only matching messages are moved.

A subscription keeps all later messages, so a missing one is created only if the topic has a dead
letter, or if another message will move.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from broker.api.requests import (
    InitialPosition,
    OnDeliveries,
    OnEnded,
    OnProgress,
    OpenConsumer,
    RedriveProgress,
    RedriveRequest,
)
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.forwarding.copies import view_of
from broker.topic.forwarding.forward_queue import ForwardQueue
from broker.topic.forwarding.partitions import partition_of
from broker.topic.forwarding.topic_queues import TopicQueues
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.subscriptions.subscription import Subscription
from magnetar.concurrency.timeouts import timeout_after
from magnetar.dead_letter import REDRIVEN_COUNT, REDRIVEN_FROM, DeadLetter, without_dead_letter
from magnetar.entry import EntryView, indexes_of
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    InvalidFrame,
    InvalidTopicName,
    MagnetarError,
    NotSupported,
    TopicNotFound,
)
from magnetar.message_id import MessageId
from magnetar.runtime.clock import Clock
from magnetar.runtime.recent import Recent
from magnetar.topic import TopicName

PERMITTED_S = 1.0
"""The time after which the permission to publish to a target is checked again."""
MAX_PERMITTED = 1_000
READ_ENTRIES = 100
READ_BYTES = 1 << 20
MAX_QUEUED_MESSAGES = 4_000
"""The maximum number of messages that one redrive has in its queues."""
MAX_QUEUED_BYTES = 4 << 20
REPORT_INTERVAL_S = 0.5
"""Interval between progress reports."""


@dataclass(slots=True)
class RedriveLabels:
    """Restores a message's properties, and records where it was redriven from."""

    topic: str
    partition: int
    to: str
    cancelled: bool = False

    def properties(self, view: EntryView, entry: StoredEntry, index: int) -> dict[str, str]:
        """Return the properties for a redriven message.

        The properties that dead-lettering added since the message left the target topic are
        removed. Two properties are set: the number of redrives, and the dead letter's topic and
        message id.
        """
        kept = without_dead_letter(view.properties(index), self.to)
        before = kept.get(REDRIVEN_COUNT, "")
        count = int(before) if before.isascii() and before.isdigit() and len(before) < 10 else 0
        message_id = MessageId(self.partition, entry.ledger_id, entry.entry_id, index)
        return kept | {REDRIVEN_COUNT: str(count + 1), REDRIVEN_FROM: f"{self.topic} {message_id}"}


class RedriveHost(Protocol):
    """The members of `Topic` that `Redrive` uses."""

    log: TopicLog
    forward_queues: TopicQueues

    @property
    def name(self) -> str: ...

    def subscription_named(self, name: str) -> Subscription | None: ...

    async def open_consumer(
        self,
        request: OpenConsumer,
        deliver: OnDeliveries,
        ended: OnEnded,
        backlog_bytes: Callable[[], int] = lambda: 0,
    ) -> ConsumerSession: ...


async def _permit_all(_: TopicName) -> None:
    """Permit every target."""


def _has_dead_letter(entry: StoredEntry) -> bool:
    with suppress(InvalidFrame, NotSupported):
        view = view_of(entry)
        return any(DeadLetter.of(view.properties(index)) for index in indexes_of(entry.present))
    return False


class Redrive:
    """Moves the messages of a dead-letter topic back to their original topics.

    `run` may be cancelled at any time.
    """

    def __init__(
        self,
        host: RedriveHost,
        request: RedriveRequest,
        clock: Clock,
        on_progress: OnProgress,
        permit: Callable[[TopicName], Awaitable[None]] = _permit_all,
    ) -> None:
        self._host = host
        self._request = request
        self._clock = clock
        self._on_progress = on_progress
        self._permit = permit
        self._reported_s = clock.monotonic_s()
        self.progress = RedriveProgress()
        """The counts so far. They remain valid after `run` has failed."""
        self._ended: MagnetarError | None = None
        self._moved = asyncio.Event()
        self._last_move_s = clock.monotonic_s()
        self._queued_messages = 0
        self._queued_bytes = 0
        self._chosen = 0
        self._resized: dict[TopicName, bool] = {}
        self._partitions: dict[str, int] = {}
        self._permitted = Recent(clock, PERMITTED_S, MAX_PERMITTED)
        self._used: set[str] = set()
        self._labels: dict[str, RedriveLabels] = {}
        """For each target topic, the object that computes the properties of the redriven
        messages.
        """

    async def run(self) -> RedriveProgress:
        """Move the dead letters back, and return the final counts.

        Raises InvalidArgument for a bad request, ConsumerBusy if the subscription is in use,
        ConnectionFailed if no message moved for `stall_timeout_s`, or the error that closed the
        topic.
        """
        request = self._request
        if not request.subscription:
            raise InvalidArgument(
                "cannot redrive: the subscription name is empty; name the subscription that is to"
                " store the redrive's progress"
            )
        if request.to and TopicName.parse(request.to).base == TopicName.parse(request.topic).base:
            raise InvalidArgument(
                f"cannot redrive to {request.to}, which is the dead-letter topic itself; name"
                " another topic"
            )
        if self._host.subscription_named(request.subscription) is None:
            if not await self._needs_subscription():
                self.progress.done = True
                return self.progress
            self.progress = RedriveProgress()
            self._chosen = 0
            self._last_move_s = self._clock.monotonic_s()
        # An exclusive consumer without permits locks the subscription.
        session = await self._host.open_consumer(
            OpenConsumer(
                request.topic,
                request.subscription,
                initial_position=InitialPosition.EARLIEST,
                consumer_name="redrive",
            ),
            lambda _deliveries: None,
            self._end,
        )
        try:
            subscription = self._host.subscription_named(request.subscription)
            assert subscription is not None, "the consumer above has just opened it"
            await self._scan(subscription)
            await self._wait_for_queues(0)
            self.progress.refused += self._aside
        finally:
            for labels in self._labels.values():
                labels.cancelled = True
            session.close()
            self._host.forward_queues.drop_idle(request.subscription)
        if not self.progress.refused:
            self.progress.problem = ""
        self.progress.done = True
        return self.progress

    def _end(self, error: MagnetarError) -> None:
        self._ended = error
        self._moved.set()

    async def _entries(self, first_ordinal: int) -> AsyncIterator[StoredEntry]:
        """Yield the entries from an ordinal to the present end of the log."""
        log = self._host.log
        end = log.end_ordinal
        after = await log.before_ordinal(first_ordinal)
        while entries := await log.read_stable(after, READ_ENTRIES, READ_BYTES):
            for entry in entries:
                if entry.first_ordinal >= end:
                    return
                yield entry
            after = entries[-1].position

    async def _needs_subscription(self) -> bool:
        async for entry in self._entries(0):
            if await self._choose(entry, entry.present) or _has_dead_letter(entry):
                return True
            self._report_progress()
        return False

    async def _scan(self, subscription: Subscription) -> None:
        """Queue every message that is unacknowledged when the scan starts."""
        async for entry in self._entries(subscription.cursor.floor):
            if entry.removed:
                subscription.acknowledge_skipped(entry, entry.removed)
            if mask := entry.present & ~subscription.cursor.mask(entry.first_ordinal, entry.count):
                for target, part in (await self._choose(entry, mask)).items():
                    self._enqueue_to(target, entry, part)
                await self._wait_for_queues(MAX_QUEUED_MESSAGES)
            if self._chosen_all:
                return

    @property
    def _chosen_all(self) -> bool:
        return 0 < self._request.max_messages <= self._chosen

    async def _choose(self, entry: StoredEntry, mask: int) -> dict[str, int]:
        """Return the part of `mask` to move to each target topic, and count the other messages."""
        try:
            view = view_of(entry)
            targets = [
                (index, await self._target(view, entry, index)) for index in indexes_of(mask)
            ]
        except (InvalidFrame, NotSupported) as error:
            self.progress.refused += mask.bit_count()
            self.progress.problem = f"cannot decode entry {entry.position}: {error}"
            return {}
        masks: dict[str, int] = {}
        for index, target in targets:
            if self._chosen_all:
                break
            match target:
                case None:
                    self.progress.unwanted += 1
                case "":
                    self.progress.without_target += 1
                case _:
                    self._chosen += 1
                    masks[target] = masks.get(target, 0) | 1 << index
        return masks

    def _enqueue_to(self, target: str, entry: StoredEntry, mask: int) -> None:
        size_bytes = len(entry.body)
        self._queued_messages += mask.bit_count()
        self._queued_bytes += size_bytes
        self._used.add(target)

        left = mask

        def settled(mask: int) -> None:
            nonlocal left
            left &= ~mask
            messages = mask.bit_count()
            self._queued_messages -= messages
            if not left:
                self._queued_bytes -= size_bytes
            progress = self.progress
            progress.moved += messages
            progress.targets[target] = progress.targets.get(target, 0) + messages
            self._last_move_s = self._clock.monotonic_s()
            self._moved.set()

        labels = self._labels.get(target)
        if labels is None:
            topic = TopicName.parse(self._host.name)
            labels = self._labels[target] = RedriveLabels(topic.full, topic.partition, target)
        self._host.forward_queues.queue(self._request.subscription, target).enqueue(
            entry, mask, labels, settled
        )

    async def _target(self, view: EntryView, entry: StoredEntry, index: int) -> str | None:
        """Return the topic or partition to which a message is redriven.

        Return an empty string if the message has no target, and None if the filter rejects the
        message.
        """
        wanted = self._request.filter
        if wanted is not None and not wanted.wants(view, index):
            return None
        to = self._request.to
        if not to:
            letter = DeadLetter.of(view.properties(index))
            to = "" if letter is None else letter.topic
        try:
            name = TopicName.parse(to)
        except InvalidTopicName:
            return ""
        await self._check_permission(to)  # the target may come from an untrusted message
        if name.partition >= 0:
            if self._request.to or not await self._keys_moved(name):
                return name.full
            name = name.base
        partitions = await self._partitions_of(name.full)
        if not partitions:
            return name.full
        return name.with_partition(partition_of(view, entry, index, partitions)).full

    async def _keys_moved(self, partition: TopicName) -> bool:
        """Return whether the topic was resized, or was re-created without this partition."""
        topic = partition.base
        if topic not in self._resized:
            self._resized[topic] = await self._host.forward_queues.context.is_resized(topic)
        if self._resized[topic]:
            return True
        try:
            return partition.partition >= await self._partitions_of(partition.base.full)
        except TopicNotFound:
            return False  # its queue reports the error, and the other targets continue

    async def _check_permission(self, target: str) -> None:
        if target not in self._permitted:
            await self._permit(TopicName.parse(target))
            self._permitted.add(target)

    async def _partitions_of(self, topic: str) -> int:
        known = self._partitions.get(topic)
        if known is None:
            forwarder = self._host.forward_queues.context.forwarder
            known = self._partitions[topic] = await forwarder.partitions(topic)
        return known

    @property
    def _aside(self) -> int:
        """Number of messages that could not be sent and are waiting for a retry."""
        return sum(queue.messages_aside for queue in self._queues())

    def _queues(self) -> list[ForwardQueue]:
        queues = self._host.forward_queues.of(self._request.subscription)
        return [queues[target] for target in sorted(self._used)]

    async def _wait_for_queues(self, limit: int) -> None:
        """Wait until at most `limit` messages are outstanding, and report progress meanwhile."""
        while self._queued_messages - self._aside > limit or (
            limit and self._queued_bytes > MAX_QUEUED_BYTES and self._queued_messages > self._aside
        ):
            self._report_progress()
            if self._ended is not None:
                raise self._ended
            left_s = self._last_move_s + self._request.stall_timeout_s - self._clock.monotonic_s()
            if left_s <= 0:
                raise ConnectionFailed(
                    f"the redrive has moved no messages for {self._request.stall_timeout_s:g}"
                    f" s: {self.progress.problem or 'the target topics do not respond'}"
                )
            self._moved.clear()
            with suppress(TimeoutError):
                async with timeout_after(min(left_s, REPORT_INTERVAL_S)):
                    await self._moved.wait()
            for queue in self._queues():
                if queue.waiting_messages:
                    await self._check_permission(queue.target)
        self._report_progress()

    def _report_progress(self) -> None:
        problems = [queue.problem or queue.problem_aside for queue in self._queues()]
        self.progress.problem = next(filter(None, problems), self.progress.problem)
        now_s = self._clock.monotonic_s()
        if now_s - self._reported_s >= REPORT_INTERVAL_S:
            self._reported_s = now_s
            self._on_progress(self.progress)
