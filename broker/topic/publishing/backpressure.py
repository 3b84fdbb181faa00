"""Decides whether a topic's producers must wait, and wakes them.

A topic without restrictions has a *credit*: it takes that many bytes without asking its quotas,
rates and limits again. Each event that can add a restriction must reset the credit.
"""

from broker.settings import BrokerLimits
from broker.topic.log.topic_log import TopicLog
from broker.topic.memory.share import Account
from broker.topic.publishing.host import PublishingHost
from broker.topic.publishing.producer import Producer
from broker.topic.publishing.throttle import PublishThrottle
from broker.topic.rates.byte_budget import TOPIC_SHARE
from broker.topic.schedule.schedule import Schedule
from magnetar.concurrency.waiters import Waiters


class Backpressure:
    """One topic's credit, the batches that it holds back, and the tasks that wait for it."""

    def __init__(
        self,
        host: PublishingHost,
        log: TopicLog,
        schedule: Schedule,
        throttle: PublishThrottle,
        limits: BrokerLimits,
    ) -> None:
        self._host = host
        self._log = log
        self._writes = log.memory.writes
        self._schedule = schedule
        self._throttle = throttle
        self._limits = limits
        self.credit_end = 0
        """The credit lasts while the log's `appended_bytes` are below this."""
        self._is_restricted = False
        """Whether there will be no credit before the next reset."""
        self.held = Account(log.memory.writes, log.tenant, host.name)
        """Counts the batches that are held back until earlier writes finish."""
        self.waiters = Waiters()
        """The tasks that wait for writes or for capacity."""
        self._write_waiters: Waiters | None = None
        """The tasks that wait for the next write. It is None without any, so writes skip a call."""

    @property
    def pending_bytes(self) -> int:
        """The bytes being written to the log or the schedule, or held back to keep their order."""
        return self._log.pending_bytes + self._schedule.pending_bytes + self.held.size_bytes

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
    def has_restrictions(self) -> bool:
        """Whether a batch may be refused or delayed for another reason than the pending bytes."""
        gate = self._host.publish_gate
        return (
            self._throttle.on
            or gate.may_refuse
            or gate.holds
            or self._host.policies.encryption_required
            or self._schedule.congested
        )

    def hold(self, size_bytes: int) -> None:
        """Count more bytes as held back, or fewer if the size is negative."""
        self.held.set(self.held.size_bytes + size_bytes)
        self.reset_credit()
        if size_bytes < 0:
            self.release_if_below_limit()

    def reset_credit(self) -> None:
        self.credit_end = 0
        self._is_restricted = False

    def renew_credit(self) -> bool:
        """Give the topic a new credit if possible, and return whether it has one."""
        if self._is_restricted or self.has_restrictions:
            self._is_restricted = True
            return False
        room_bytes = self._limits.pending_publish_bytes - self.pending_bytes
        self.credit_end = self._log.appended_bytes + room_bytes
        return room_bytes > 0

    def must_wait(self, session: Producer, size_bytes: int) -> bool:
        """See `ProducerSession.must_wait`."""
        if self._host.closing:  # it drops all batches, and `until_released` would not wait
            return False
        if (session.held or self._log.appended_bytes >= self.credit_end) and self._blocks(session):
            return True
        writes = self._writes
        if not size_bytes or writes.taken_bytes * TOPIC_SHARE <= writes.min_bytes:
            return False
        is_small = self.pending_bytes + size_bytes <= writes.small_bytes
        return not (session.has_waited_for_memory or is_small or self._log.has_memory)

    def _blocks(self, session: Producer) -> bool:
        is_behind = session.is_strict and bool(session.held)
        return self.congested or is_behind or session in self._throttle.waiting

    async def until_released(self, session: Producer, size_bytes: int) -> None:
        """Wait until the producer may send again, or until the topic closes."""
        while self.must_wait(session, size_bytes):
            if self._blocks(session):
                await self.waiters.wait()
            else:
                await self._log.wait_for_memory()
                session.has_waited_for_memory = True

    async def next_write(self) -> None:
        """Wait until the log or the schedule has stored an entry, or the topic begins to close."""
        if self._write_waiters is None:
            self._write_waiters = Waiters()
        await self._write_waiters.wait()

    def release_write_waiters(self) -> None:
        """Wake the tasks in `next_write`."""
        waiters, self._write_waiters = self._write_waiters, None
        if waiters is not None:
            waiters.wake()

    def release_if_below_limit(self) -> None:
        """Wake the tasks in `next_write`, and the others if at most half the limit is pending."""
        if self._write_waiters is not None:
            self.release_write_waiters()
        if self.waiters and self.pending_bytes <= self._limits.pending_publish_bytes // 2:
            self.waiters.wake()
