"""Adds up the histories that the present and former owners have of some partitions."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise, zip_longest
from operator import attrgetter
from typing import Final

from broker.service.monitoring.topic_history import OwnerHistory, Point
from magnetar.topic import TopicName
from metadata.partitioned_topics import AnyTopicRecord, PartitionedTopicRecord
from serverlib.in_turns import in_turns

PARTITIONS_PER_TURN: Final = 10
_time_of = attrgetter("time_ms")


@dataclass(slots=True)
class TopicSample:
    """The rates during one step, and the other figures of `Point` at its end."""

    time_ms: int
    published_per_second: float = 0.0
    consumed_per_second: float = 0.0
    acknowledged_per_second: float = 0.0
    failed_per_second: float = 0.0
    backlog: int = 0
    held: int = 0
    known_partitions: int = 0
    missing_partitions: int = 0

    @property
    def is_incomplete(self) -> bool:
        return self.missing_partitions > 0


async def sum_of_owners(
    histories: Iterable[OwnerHistory], records: Mapping[str, AnyTopicRecord], times_ms: range
) -> list[TopicSample]:
    """Return a sample for each time after the first, unless nothing is known about it.

    `records` has the current record of each topic, to leave out deleted ones of the same name.
    """
    partitions: dict[tuple[str, int], list[OwnerHistory]] = {}
    for history in sorted(histories, key=attrgetter("created_ms", "epoch", "start_ms")):
        partitions.setdefault((history.topic, history.created_ms), []).append(history)
    newest_ms = dict(partitions.keys())
    samples = [TopicSample(time_ms) for time_ms in times_ms[1:]]
    async for (name, created_ms), owners in in_turns(partitions.items(), PARTITIONS_PER_TURN):
        topic = TopicName.parse(name)
        record = records.get(topic.base.full)
        exists = owners[-1].is_loaded
        if not exists:
            if record is None or created_ms < record.created_ms:
                continue
            size = record.partitions if isinstance(record, PartitionedTopicRecord) else 0
            exists = topic.partition < size and created_ms == newest_ms[name]
        _add_partition(samples, owners, times_ms, exists=exists)
    return [sample for sample in samples if sample.known_partitions]


def _add_partition(
    samples: Sequence[TopicSample], owners: Sequence[OwnerHistory], times_ms: range, *, exists: bool
) -> None:
    current: list[OwnerHistory] = []
    for owner in reversed(owners):
        if not owner.points or owner.subscribed_ms != owners[-1].subscribed_ms:
            break
        current.insert(0, owner)
    if not current:
        return
    levels: dict[int, Point] = {}
    for owner, following in zip_longest(current, current[1:]):
        points = owner.points
        _add_rates(samples, owner, times_ms)
        # An unloaded partition does not change, unless an owner in between is unknown.
        lasts = following.epoch <= owner.epoch + 1 if following else exists
        end_ms = times_ms.stop if lasts else points[-1].time_ms + times_ms.step
        for time_ms in times_ms:
            if points[0].time_ms <= time_ms < end_ms:
                levels[time_ms] = points[bisect_right(points, time_ms, key=_time_of) - 1]
    first = current[0]
    began_ms = max(first.created_ms, first.subscribed_ms)
    if first.epoch <= 1 or first is not owners[0] or first.points[0].time_ms > first.start_ms:
        began_ms = first.points[0].time_ms
    for sample in samples:
        if (point := levels.get(sample.time_ms)) is not None:
            sample.backlog += point.backlog
            sample.held += point.held
            sample.known_partitions += 1
        elif exists and sample.time_ms >= began_ms:
            sample.missing_partitions += 1


def _add_rates(samples: Sequence[TopicSample], owner: OwnerHistory, times_ms: range) -> None:
    step_s, points = times_ms.step / 1000, owner.points
    totals = (_totals_at(points, time_ms) for time_ms in times_ms)
    for sample, (before, after) in zip(samples, pairwise(totals), strict=True):
        sample.published_per_second += (after[0] - before[0]) / step_s
        sample.consumed_per_second += (after[1] - before[1]) / step_s
        sample.acknowledged_per_second += (after[2] - before[2]) / step_s
        sample.failed_per_second += (after[3] - before[3]) / step_s


def _totals_at(points: Sequence[Point], time_ms: int) -> tuple[float, float, float, float]:
    """Interpolate the numbers of published, consumed, acknowledged and failed messages."""
    index = bisect_right(points, time_ms, key=_time_of)
    before = points[max(index - 1, 0)]
    after = points[min(index, len(points) - 1)]
    share = (time_ms - before.time_ms) / max(after.time_ms - before.time_ms, 1)
    return (
        before.published + share * (after.published - before.published),
        before.consumed + share * (after.consumed - before.consumed),
        before.acknowledged + share * (after.acknowledged - before.acknowledged),
        before.failed + share * (after.failed - before.failed),
    )
