"""The reference model of retention and compaction: what is still readable, and what must be gone.

It has two bounds, because brokers delete whole ledgers and compact at a time of their choice. The
lower bound takes each message to be as old and as large as it can be, and the upper bound as young
and as small.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field

MAX_OVERHEAD_BYTES = 400
"""The most that a stored message takes beyond its payload."""
COMPACTED_EXPIRY_FACTOR = 1.1
"""Compacted messages may exceed their retention by a tenth."""


@dataclass(frozen=True)
class Policies:
    """A topic's policies, by their names in the product."""

    retention_minutes: int
    retention_bytes: int
    compaction_threshold_bytes: int
    compaction_max_lag_ms: int
    compaction_min_lag_ms: int
    retention_deletes_compacted: bool

    def __str__(self) -> str:
        return " ".join(f"{name}={value}" for name, value in vars(self).items() if value)

    @property
    def retention_ms(self) -> float:
        return math.inf if self.retention_minutes < 0 else self.retention_minutes * 60_000

    @property
    def size_limit_bytes(self) -> float:
        return math.inf if self.retention_bytes < 0 else self.retention_bytes

    @property
    def compacts(self) -> bool:
        return bool(self.compaction_threshold_bytes or self.compaction_max_lag_ms)

    @property
    def expires_values(self) -> bool:
        return self.retention_deletes_compacted and bool(self.retention_minutes)


@dataclass
class Record:
    number: int
    key: str
    partition: int
    size_bytes: int
    """The size of the payload, or 0 for a tombstone."""
    batch: int
    """Records of different batches are in different entries."""
    sent_ms: int
    stored_ms: int
    """The latest append time that the record can have at any site."""
    is_aborted: bool = False
    is_acknowledged: bool = False
    may_be_deleted: bool = False
    """Whether retention may have deleted it from the log."""
    may_be_lost: bool = False
    """Whether that may have happened although compaction has no copy of it."""
    may_be_compacted: bool = False


@dataclass
class Log:
    """A topic with its own retention and compaction, whose messages have a known order."""

    name: str
    partitions: int
    ledger_entries: int
    has_subscription: bool
    has_peer: bool
    policies: Policies
    records: list[Record] = field(default_factory=list)
    compacted_partitions: set[int] = field(default_factory=set)
    """The partitions that were compacted on request, and so keep their values."""
    was_compacted: bool = False
    """Whether a request or a policy may have caused a compaction."""
    had_max_lag: bool = False
    has_group: bool = False
    was_refilled: bool = False
    """Whether a site may have other ledgers and acknowledgements than the records suggest."""

    def __str__(self) -> str:
        return self.name

    # The lower bound.

    def advance(self, now_ms: int) -> None:
        """Note what may be gone by now. Call it after a read, and before the policies change."""
        policies = self.policies
        self.was_compacted |= policies.compacts
        self.had_max_lag |= bool(policies.compaction_max_lag_ms)
        if policies.expires_values:
            self.compacted_partitions.clear()  # a topic whose values have expired is a plain one
        for records in self._by_partition():
            consumed = [one for one in records if self._may_be_consumed(one)]
            for index, record in enumerate(consumed):
                # A value that a peer supplies is stored after newer messages.
                later = consumed[0 if self.has_peer and self.was_compacted else index + 1 :]
                record.may_be_deleted |= (
                    now_ms - record.sent_ms >= policies.retention_ms
                    or sum(one.size_bytes + MAX_OVERHEAD_BYTES for one in later)
                    >= policies.size_limit_bytes
                )
        for record in self.records:
            record.may_be_lost |= record.may_be_deleted and not self._keeps_value(record)
            record.may_be_compacted |= (
                self.was_compacted and now_ms - record.sent_ms >= policies.compaction_min_lag_ms
            )

    def _may_be_consumed(self, record: Record) -> bool:
        if self.has_subscription:
            return record.is_acknowledged or record.is_aborted
        return bool(self.policies.retention_minutes) or self.policies.compacts

    def _keeps_value(self, record: Record) -> bool:
        is_compacted = self.policies.compacts or record.partition in self.compacted_partitions
        return is_compacted and not self.policies.expires_values

    def readable(self, *, compacted: bool) -> set[int]:
        """Return the messages that a reader gets if it starts at the beginning."""
        kept = [one for one in self._committed if not one.may_be_deleted]
        if compacted:
            kept = [one for one in kept if one.size_bytes or not one.may_be_compacted]
            kept += [one for one in self._latest() if one.size_bytes]
        if compacted or self.had_max_lag:
            kept = [
                one
                for one in kept
                if not any(later.may_be_compacted for later in self._replacing(one))
            ]
        return {one.number for one in kept}

    @property
    def backlog(self) -> set[int]:
        """The messages that the subscription is owed."""
        owed = {one.number for one in self.records if not one.is_acknowledged}
        return owed & self.readable(compacted=False) if self.has_subscription else set()

    @property
    def values(self) -> dict[str, int | None]:
        """The latest message of each key for which it is certain, or None for a deleted key."""
        return {one.key: one.number if one.size_bytes else None for one in self._latest()}

    def _latest(self) -> list[Record]:
        latest = {one.key: one for one in self._committed}
        return [one for one in latest.values() if not one.may_be_lost]

    # The upper bound.

    def erased(self, now_ms: int) -> set[int]:
        """Return the replaced and deleted values that nobody may get any more."""
        return {
            one.number
            for one in self._committed
            if any(
                self._is_past_max_lag(later, now_ms) and not later.may_be_lost
                for later in self._replacing(one)
            )
        }

    def _is_past_max_lag(self, record: Record, now_ms: int) -> bool:
        return 0 < self.policies.compaction_max_lag_ms <= now_ms - record.stored_ms

    def expired(self, now_ms: int, crashed_ms: int, *, compacted: bool) -> set[int]:
        """Return the messages whose whole ledgers are beyond the retention.

        In a replicated topic, the age of a ledger that was open at a crash counts from the crash.
        So it does if the next owner crashed too, before its first maintenance.
        """
        policies = self.policies
        if self.was_refilled or (self.has_group and not policies.retention_minutes):
            return set()
        if self.was_compacted and (self.has_peer or (compacted and not policies.expires_values)):
            return set()
        found = set()
        for records in self._by_partition():
            consumed = self._consumed(records, now_ms)
            ended = 0
            for index, record in enumerate(consumed):
                later_bytes = sum(
                    one.size_bytes for one in consumed[index + 1 :] if not one.is_aborted
                )
                if not self._is_expired(
                    record, later_bytes, now_ms - max(record.stored_ms, crashed_ms), compacted
                ):
                    break
                ended += 1
            if ended < len(records) or now_ms - self.records[-1].stored_ms < 60_000:
                # The ledger of the first kept record stays, and so does an open one in use.
                batches = sorted({one.batch for one in records[: ended + 1]})
                first_kept = batches[-self.ledger_entries :][0]
                records = [one for one in records if one.batch < first_kept]
            found |= {one.number for one in records}
        return found

    def _consumed(self, records: list[Record], now_ms: int) -> list[Record]:
        """Return the first records, for which neither the subscription nor compaction waits."""
        if not self._may_be_consumed(records[0]):
            return []
        if self.was_compacted and not self.policies.expires_values:
            records = [one for one in records if self._is_past_max_lag(one, now_ms)]
        if not self.has_subscription:
            return records
        last = max((one.number for one in records if one.is_acknowledged), default=0)
        return [one for one in records if one.number <= last]

    def _is_expired(self, record: Record, later_bytes: int, age_ms: int, compacted: bool) -> bool:
        policies = self.policies
        if self.was_compacted and compacted:
            return age_ms >= policies.retention_ms * COMPACTED_EXPIRY_FACTOR
        return age_ms >= policies.retention_ms or later_bytes >= policies.size_limit_bytes

    def refilled(self, now_ms: int) -> None:
        """Record that a site has got older messages from its peer, possibly with a new time."""
        self.was_refilled = True
        for record in self.records:
            record.stored_ms = now_ms

    @property
    def _committed(self) -> list[Record]:
        return [one for one in self.records if not one.is_aborted]

    def _replacing(self, record: Record) -> Iterator[Record]:
        return (
            one for one in self._committed if one.key == record.key and one.number > record.number
        )

    def _by_partition(self) -> Iterator[list[Record]]:
        for partition in {one.partition for one in self.records}:
            yield [one for one in self.records if one.partition == partition]
