"""The pull consumer, which requests messages on demand and leases them for a limited time.

It keeps no stream open and prefetches nothing between calls. A pulled message can be acknowledged
by any process, even after the pulling process has exited.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, override

from magnetar.concurrency.cancellations import cancellations
from magnetar.concurrency.closable import Closable, in_own_loop
from magnetar.concurrency.together import all_done
from magnetar.dead_letter import short_reason
from magnetar.errors import (
    AlreadyClosed,
    EndOfTopic,
    InvalidArgument,
    PartitionNotFound,
    TransactionAborted,
)
from magnetar.links.connection import Connections
from magnetar.message import Message, check_topic, id_of
from magnetar.message_id import MessageId
from magnetar.receiving.acknowledgements import Acknowledgements
from magnetar.receiving.consumer_options import ConsumerOptions
from magnetar.receiving.pull_log import PullLog, Settlement, Subscribed
from magnetar.receiving.transactional_acknowledgements import Group, acknowledge_in
from magnetar.redelivery_backoff import Delay, delay_ms_of
from magnetar.topic import TopicName
from magnetar.transactions.transaction import Transaction, working

MAX_MESSAGES = 10_000
MAX_WAIT_MS = 60_000
PARTITION_CHECK_INTERVAL_S = 10.0
"""Minimum time between two checks for new partitions."""
MAX_LEASE_MS = 12 * 3_600_000

Messages = Message | MessageId | Sequence[Message | MessageId]
AddMessage = Callable[[Settlement, Message | MessageId], None]


class PullConsumer[Value = Any](Closable):
    """Pulls messages from a subscription on demand. Create it with `Client.create_puller`.

    Each pulled message is leased for a limited time. If the lease expires before the message is
    acknowledged, the message is redelivered, and this counts as a failure. After `close`, the other
    methods raise `AlreadyClosed`.

    Example::

        async with await client.create_puller("jobs", "workers") as puller:
            while messages := await puller.pull(10, wait_millis=500):
                await puller.acknowledge(messages)
    """

    def __init__(
        self,
        connections: Connections,
        topic: TopicName,
        partitions: Callable[[], Awaitable[int]],
        options: ConsumerOptions,
        lease_ms: int,
    ) -> None:
        self._connections = connections
        self._topic = topic
        self._options = options
        self._lease_ms = lease_ms
        self._partitions = partitions
        self._checked_s = connections.clock.monotonic_s()
        self._logs: dict[int, PullLog] = {}
        self._subscribed = Subscribed()
        self._next = 0
        self._pulling: set[asyncio.Task[list[Message]]] = set()
        self._closed = False

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._topic.full

    @property
    def subscription_name(self) -> str:
        """The subscription's name."""
        return self._options.subscription_name

    @property
    def consumer_name(self) -> str:
        """The consumer name under which messages are leased. Pullers with the same name share
        leases.
        """
        return self._options.consumer_name

    @property
    def closed(self) -> bool:
        """Whether `close` has been called."""
        return self._closed

    async def open(self, deadline_s: float) -> None:
        """Find the partitions and create the subscription if it is missing. The client calls this.

        The subscription is created now, so that it retains messages published before the first
        pull.

        :meta private:
        """
        self._add(await self._partitions())
        first, *others = self._logs.values()
        await first.subscribe()
        await all_done(log.subscribe() for log in others)

    def _set_lease(self, lease_id: int, lease_ms: int) -> None:
        """Set the id and duration of the next leases, if several clients share this puller."""
        self._subscribed.lease_id, self._subscribed.lease_ms = lease_id, lease_ms

    def _add(self, partitions: int) -> None:
        topic, options = self._topic, self._options
        if partitions:
            options = replace(options, whole_topic=True)
            self._logs = {number: log for number, log in self._logs.items() if number < partitions}
        for name in [topic.with_partition(number) for number in range(partitions)] or [topic]:
            if name.partition not in self._logs:
                self._logs[name.partition] = PullLog(
                    self._connections, name, options, self._lease_ms, self._subscribed
                )

    async def _refresh_partitions(self, every_s: float = PARTITION_CHECK_INTERVAL_S) -> None:
        """Check for new partitions, unless the last check was less than `every_s` ago."""
        now_s = self._connections.clock.monotonic_s()
        if self._topic.partition not in self._logs and now_s - self._checked_s >= every_s:
            self._checked_s = now_s
            self._add(await self._partitions())

    async def pull(
        self, max_messages: int = 100, wait_millis: int = 0, max_bytes: int = 0
    ) -> list[Message[Value]]:
        """Lease and return the available messages.

        For a partitioned topic, each call returns messages of one partition, and the partitions
        take turns.

        Args:
            max_messages: The maximum number of messages, from 1 to 10,000.
            wait_millis: How long to wait for the first message, in milliseconds, up to 60,000. 0
                does not wait.
            max_bytes: The maximum total size of the messages. The first message is returned even if
                it is larger. 0 means the broker's limit.

        Returns:
            The messages, or an empty list if none arrived in time.

        Raises:
            InvalidArgument: An argument is out of range.
            EndOfTopic: The topic is terminated, and all its messages are acknowledged.
            ConsumerBusy: An exclusive subscription has another consumer.
            AlreadyClosed: The puller was closed before or during the call.
        """
        self._check_open()
        if not 1 <= max_messages <= MAX_MESSAGES:
            raise InvalidArgument(
                f"max_messages must be from 1 to {MAX_MESSAGES}, not {max_messages}"
            )
        if not 0 <= wait_millis <= MAX_WAIT_MS or not 0 <= max_bytes < 1 << 32:
            raise InvalidArgument(
                f"invalid pull limits: wait_millis must be from 0 to {MAX_WAIT_MS}, and max_bytes"
                " must be at least 0 and below 4 GiB"
            )
        pulling = asyncio.get_running_loop().create_task(
            self._pull(max_messages, wait_millis, max_bytes)
        )
        self._pulling.add(pulling)
        before = cancellations()
        try:
            return await pulling
        except asyncio.CancelledError:
            if cancellations() <= before:
                self._check_open()  # raises AlreadyClosed if `close` cancelled the pull
            raise
        finally:
            self._pulling.discard(pulling)

    async def _pull(
        self, max_messages: int, wait_millis: int, max_bytes: int
    ) -> list[Message[Value]]:
        await self._refresh_partitions()
        logs = self._in_turn()
        try:
            if len(logs) == 1:
                found = await logs[0].receive(max_messages, max_bytes, wait_millis)
            else:
                found = await self._first(logs, max_messages, max_bytes, wait_millis)
        except PartitionNotFound:
            if self._topic.partition >= 0:
                raise
            await self._refresh_partitions(0)  # a removed partition has drained
            still_used = all(log in self._logs.values() for log in logs)
            return [] if still_used else await self._pull(max_messages, wait_millis, max_bytes)
        if not found and all(log.at_end for log in self._logs.values()):
            await self._refresh_partitions(0)
            if not all(log.at_end for log in self._logs.values()):
                return await self._pull(max_messages, wait_millis, max_bytes)
            raise EndOfTopic(f"{self.topic} is terminated, and all its messages are acknowledged")
        return found

    async def acknowledge(
        self, messages: Messages, *, transaction: Transaction | None = None
    ) -> None:
        """Acknowledge messages, and wait until this is durable.

        This also works after the lease has expired, and for messages that another puller received.

        Args:
            messages: A message or id, or a sequence of them.
            transaction: Makes it part of this transaction; see `Consumer.acknowledge`.

        Raises:
            InvalidArgument: A message is from another topic, or an id is invalid.
        """
        if transaction is not None:
            return await self._acknowledge_in(transaction, messages, cumulative=False)
        await self._settle(
            messages, lambda settlement, one: settlement.acknowledge.append(id_of(one))
        )

    async def acknowledge_cumulative(
        self, message: Message | MessageId, *, transaction: Transaction | None = None
    ) -> None:
        """Acknowledge a message and all earlier ones in its partition. Wait until this is durable.

        Args:
            message: The last message to acknowledge, or its id.
            transaction: Makes it part of this transaction; see `Consumer.acknowledge`.

        Raises:
            InvalidArgument: The subscription does not allow cumulative acknowledgement (see
                `Consumer.acknowledge_cumulative`), or the message is from another topic.
        """
        if transaction is not None:
            return await self._acknowledge_in(transaction, message, cumulative=True)
        self._check_open()
        await (await self._log_of(message)).settle(Settlement(cumulative=id_of(message)))

    async def negative_acknowledge(
        self, messages: Messages, delay: Delay | None = None, reason: str = ""
    ) -> None:
        """Report that processing messages failed, so that they are redelivered after a delay.

        Args:
            messages: A message or id, or a sequence of them. An id has no redelivery count, so the
                backoff treats it as a first failure.
            delay: The delay, in seconds or as a timedelta, up to 49 days. By default it comes from
                the `redelivery_backoff` or `negative_ack_redelivery_delay_ms` given to
                `Client.create_puller`.
            reason: A text that is stored with a message if it becomes a dead letter. It is
                truncated to 1 KiB.

        Raises:
            InvalidArgument: The delay or an id is invalid, or a message is from another topic.
        """

        def add(settlement: Settlement, one: Message | MessageId) -> None:
            if delay is not None:
                delay_ms = delay_ms_of(delay)
            else:
                count = one.redelivery_count if isinstance(one, Message) else 0
                delay_ms = self._options.backoff.delay_ms(count)
            settlement.negative.setdefault(delay_ms, []).append(id_of(one))
            settlement.reason = short_reason(reason)

        await self._settle(messages, add)

    async def give_back(self, messages: Messages) -> None:
        """Return unprocessed messages to the broker for redelivery, in their original order.

        Unlike `negative_acknowledge`, this does not count as a failure.

        Args:
            messages: A message or id, or a sequence of them.

        Raises:
            InvalidArgument: A message is from another topic, or an id is invalid.
        """
        await self._settle(messages, lambda settlement, one: settlement.unused.append(id_of(one)))

    async def extend_lease(self, messages: Messages, lease_millis: int | None = None) -> None:
        """Renew the leases of messages.

        Args:
            messages: A message or id, or a sequence of them.
            lease_millis: The new lease from now, in milliseconds, up to 12 hours. The default is
                the `lease_millis` given to `Client.create_puller`.

        Raises:
            InvalidArgument: A lease has already expired, so its message is redelivered; or
                `lease_millis` is out of range.
        """
        lease_ms = self._lease_ms if lease_millis is None else lease_millis
        check_lease(lease_ms)

        def add(settlement: Settlement, one: Message | MessageId) -> None:
            settlement.extend.append(id_of(one))
            settlement.lease_ms = lease_ms

        await self._settle(messages, add)

    @in_own_loop
    @override
    async def close(self) -> None:
        """Cancel waiting pulls, and release all leases so that their messages are redelivered.

        This does not count as a failure of those messages. It is safe to call this twice.
        """
        if self._closed:
            return
        self._closed = True
        for pulling in self._pulling:
            pulling.cancel()
        await asyncio.gather(*self._pulling, return_exceptions=True)
        await all_done(log.leave() for log in self._logs.values())

    # Internals.

    def _check_open(self) -> None:
        if self._closed:
            raise AlreadyClosed("the puller is closed; create a new one")

    def _in_turn(self) -> list[PullLog]:
        """Return the partitions to pull from, rotated so that each call starts with the next
        partition.
        """
        logs = [log for log in self._logs.values() if not log.at_end]
        if not logs:  # check all again, since a seek may have moved the subscription back
            logs = list(self._logs.values())
            for log in logs:
                log.at_end = False
        first = self._next % len(logs)
        self._next += 1
        return logs[first:] + logs[:first]

    async def _first(
        self, logs: list[PullLog], max_messages: int, max_bytes: int, wait_ms: int
    ) -> list[Message[Value]]:
        """Pull from the partitions in turn. If all are empty, wait for any of them."""
        deadline_s = self._connections.clock.monotonic_s() + wait_ms / 1000
        candidates = logs
        while candidates:
            for log in candidates:
                found = await log.receive(max_messages, max_bytes, 0)
                if found:
                    return found
            left_ms = round((deadline_s - self._connections.clock.monotonic_s()) * 1000)
            if left_ms <= 0:
                break
            candidates = await self._wait_for_any(logs, max_messages, max_bytes, left_ms)
        return []

    async def _wait_for_any(
        self, logs: list[PullLog], max_messages: int, max_bytes: int, wait_ms: int
    ) -> list[PullLog]:
        """Wait until any partition has messages, and return the partitions that do.

        The requests must not lease, because all but the first to respond are cancelled. Nobody
        would receive their messages, and the expired leases would count as failures.
        """
        waiting = {
            asyncio.ensure_future(
                log.receive(max_messages, max_bytes, wait_ms, wait_only=True)
            ): log
            for log in logs
        }
        available: list[PullLog] = []
        try:
            while waiting and not available:
                done, _ = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    log = waiting.pop(task)
                    task.result()
                    if log.available:
                        available.append(log)
        finally:
            for task in waiting:
                task.cancel()
            await asyncio.gather(*waiting, return_exceptions=True)
        return available

    async def _log_of(self, message: Message | MessageId) -> PullLog:
        message_id = id_of(message)
        if message_id.partition >= 0 and message_id.partition not in self._logs:
            await self._refresh_partitions(0)
        log = self._logs.get(message_id.partition)
        if log is None and len(self._logs) == 1:
            [log] = self._logs.values()
        if log is None:
            raise InvalidArgument(f"{self.topic} has no partition {message_id.partition}")
        check_topic(message, log.topic)
        return log

    async def _acknowledge_in(
        self, transaction: Transaction, messages: Messages, *, cumulative: bool
    ) -> None:
        self._check_open()
        given = [messages] if isinstance(messages, Message | MessageId) else messages
        try:
            with working(transaction, self._connections):
                logs = [await self._log_of(one) for one in given]
                results = Acknowledgements(
                    acknowledge_in(transaction, log, one, cumulative=cumulative)
                    for log, one in zip(logs, given, strict=True)
                )
        except TransactionAborted:  # it would otherwise depend on timing whether these come again
            groups: dict[PullLog, Group] = {}
            for one in given:
                groups.setdefault(await self._log_of(one), Group()).individual.append(id_of(one))
            await all_done(log._redeliver(group) for log, group in groups.items())
            raise
        await results

    async def _settle(self, messages: Messages, add: AddMessage) -> None:
        self._check_open()
        settlements: defaultdict[PullLog, Settlement] = defaultdict(Settlement)
        given = [messages] if isinstance(messages, Message | MessageId) else messages
        for _, of_entry in groupby(given, _entry_of):
            first, *others = of_entry
            settlement = settlements[await self._log_of(first)]
            for message in (first, *others):
                add(settlement, message)
        settling = [log.settle(one) for log, one in settlements.items()]
        await (settling[0] if len(settling) == 1 else all_done(settling))


def _entry_of(message: Message | MessageId) -> object:
    """Return a value that is equal for messages that need the same check and the same log."""
    return message.entry if isinstance(message, Message) else message


def check_lease(lease_ms: int) -> None:
    """Raise InvalidArgument unless the lease is from 1 ms to 12 hours."""
    if not 1 <= lease_ms <= MAX_LEASE_MS:
        raise InvalidArgument(f"a lease must be from 1 to {MAX_LEASE_MS} ms, not {lease_ms}")
