"""Counts the messages that deduplication drops, and checks whether they were really sent before.

A producer that reuses its sequence ids for new messages gets receipts, but loses the messages. At
most one batch per second and producer is sampled. It is compared with the stored batch only when
statistics are read, so publishing waits for no read.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple
from zlib import crc32

from broker.topic.log.topic_log import TopicLog
from broker.topic.state.deduplication import Source
from broker.topic.state.state_records import StoredBatch
from ledger.offload.waiting import short_wait
from magnetar.admin.topic_values import DuplicateStats
from magnetar.concurrency.timeouts import timeout_after
from magnetar.entry import EntryHeader, EntryView
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Buffer

MAX_PRODUCERS: Final = 10
KEPT_MS: Final = 600_000
"""How long a producer is listed after its last duplicate."""
SAMPLE_MS: Final = 1_000
READ_TIMEOUT_S: Final = 1.0
SAME: Final = "same"
DIFFERENT: Final = "different"


class _Sample(NamedTuple):
    original: StoredBatch
    checksums: frozenset[int]
    """Those of the first and the last payload. A client may batch its messages anew."""


@dataclass(slots=True)
class _Dropped:
    stats: DuplicateStats
    sampled_ms: int = 0
    sample: _Sample | None = None


class Duplicates:
    """The recent duplicates of one topic's named producers."""

    def __init__(self, log: TopicLog, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._by_name: dict[str, _Dropped] = {}
        """Ordered by the time of the last duplicate."""

    def __bool__(self) -> bool:
        return any(map(self._is_recent, self._by_name.values()))

    def _is_recent(self, dropped: _Dropped) -> bool:
        return self._clock.wall_ms() - dropped.stats.last_time_ms <= KEPT_MS

    def add(self, source: Source, batch: Buffer, header: EntryHeader) -> None:
        """Count a batch that was not stored because of its sequence ids."""
        if source.automatic:  # no other producer can have had the name
            return
        now_ms, highest = self._clock.wall_ms(), source.last_pushed
        dropped = self._by_name.pop(source.name, None)
        if dropped is None or not self._is_recent(dropped):
            dropped = _Dropped(DuplicateStats(source.name, since_ms=now_ms))
        self._by_name[source.name] = dropped
        if len(self._by_name) > MAX_PRODUCERS:
            del self._by_name[next(iter(self._by_name))]
        first, last, stats = header.first_sequence_id, header.last_sequence_id, dropped.stats
        count = header.count if last <= highest else min(highest - first + 1, header.count)
        dropped.stats = DuplicateStats(
            producer_name=source.name,
            messages=stats.messages + count,
            sequence_id=first,
            highest_sequence_id=highest,
            since_ms=stats.since_ms if stats.highest_sequence_id == highest else now_ms,
            last_time_ms=now_ms,
            payloads=stats.payloads,
        )
        is_due = now_ms - dropped.sampled_ms >= SAMPLE_MS
        if is_due and stats.payloads != DIFFERENT and not header.delayed:
            dropped.sampled_ms, dropped.sample = now_ms, _sample_of(source, batch, header)

    async def stats(self) -> tuple[DuplicateStats, ...]:
        """Return the producers with recent duplicates, after comparing their newest samples."""
        recent = [*filter(self._is_recent, self._by_name.values())]
        if any(one.sample for one in recent):
            with suppress(TimeoutError):
                async with timeout_after(READ_TIMEOUT_S):
                    for one in recent:
                        await self._compare(one)
        return tuple(one.stats for one in recent)

    async def _compare(self, dropped: _Dropped) -> None:
        if (sample := dropped.sample) is None:
            return
        with suppress(MagnetarError), short_wait():  # the original may have been deleted
            entry = await self._log.entry_at(sample.original.ledger_id, sample.original.entry_id)
            if not entry.removed and dropped.stats.payloads != DIFFERENT:
                view = entry.view()
                is_same = any(
                    crc32(view.payload(at)) in sample.checksums for at in range(view.count)
                )
                dropped.stats = replace(dropped.stats, payloads=SAME if is_same else DIFFERENT)
        if dropped.sample is sample:
            dropped.sample = None


def _sample_of(source: Source, batch: Buffer, header: EntryHeader) -> _Sample | None:
    first = header.first_sequence_id
    for original in source.overlapping(first, first):
        with suppress(MagnetarError):
            view = EntryView(batch, verify=False)
            return _Sample(
                original, frozenset(crc32(view.payload(at)) for at in (0, view.count - 1))
            )
    return None
