"""Decides which topics get more or fewer partitions. It does no I/O.

A partition's *use* is the part of its broker's capacity that it takes: the broker's busy time,
divided among its topics by their load. A topic grows when one partition's use is so high that no
move can help. It shrinks when half of its partitions would have been enough for a long time.
"""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Final, NamedTuple

from broker.cluster.balance.decision import Allowed
from broker.settings import BalanceLimits
from magnetar.admin.values import BrokerLoad, PartitionLoad
from magnetar.topic import TopicName

BUSY: Final = 0.8
"""A broker is too busy from this share of its time."""
SATURATED: Final = 0.95
"""From this share, the demand may be far above the load, so a topic grows in a larger step."""
ROOM: Final = 0.5
"""A broker has room for a new partition below this share."""
HOT_USE: Final = 0.6
QUIET_USE: Final = 0.3
"""The highest use of each partition before a shrink, and their mean use after it."""
HOT_KEY_SHARE: Final = 0.5
UNEVEN_RATIO: Final = 3.0
MAX_PERIOD_S: Final = 8 * 86_400.0
"""A load that returns within this time after it has fallen is expected to return again."""
FORGET_S: Final = 600.0
"""The delays of a topic begin again if a report of it is overdue by this long."""
MAX_RESIZES: Final = 4
"""The most that one decision proposes."""


class Partition(NamedTuple):
    report: PartitionLoad
    broker: BrokerLoad
    use: float


class Size(NamedTuple):
    """What a decision assumes about a topic. A resize is refused if it no longer holds."""

    partitions: int
    layout_epoch: int


@dataclass(frozen=True, slots=True)
class TopicUse:
    """The loaded partitions of one topic, without the draining ones."""

    topic: str
    size: Size
    """It has 0 partitions if the topic is not partitioned."""
    lowest: int
    highest: int
    """The range of the topic's policy, or 0 without one."""
    partitions: Sequence[Partition]

    @property
    def hot(self) -> Partition | None:
        """The partition that is too busy for its broker, if there is one."""
        hot = (one for one in self.partitions if is_hot(one.use, one.broker.busy))
        return max(hot, key=lambda one: one.use, default=None)


class Resize(NamedTuple):
    topic: str
    size: Size
    partitions: int
    reason: str
    targets: tuple[str, ...] = ()
    """The brokers for the added partitions, in their order."""


@dataclass(frozen=True, slots=True)
class Trend:
    """What the leader remembers about one topic."""

    size: Size
    seen_s: float
    short_since_s: float | None = None
    """Since when it has had too few partitions."""
    quiet_since_s: float | None = None
    quiet_peak: float = 0.0
    """The highest use of all partitions together since `quiet_since_s`."""
    fell_s: float | None = None
    """When the quiet time began that led to a shrink, unless the topic has grown since."""
    min_quiet_s: float = 0.0
    """Twice the quiet time after which the load last returned."""


def use_of(load: float, broker_load: float, busy: float, limits: BalanceLimits) -> float:
    """Return a partition's use. A broker with little load is busy for other reasons."""
    return busy * load / max(broker_load, limits.min_load) if load else 0.0


def is_hot(use: float, busy: float) -> bool:
    return use >= HOT_USE and busy >= BUSY


def topics_of(brokers: Sequence[BrokerLoad], limits: BalanceLimits) -> list[TopicUse]:
    by_topic: dict[str, dict[int, Partition]] = {}
    for broker in brokers:
        for report in broker.partitions:
            name = TopicName.parse(report.topic)
            use = use_of(report.load, broker.load, broker.busy, limits)
            by_topic.setdefault(name.base.full, {})[name.partition] = Partition(report, broker, use)
    topics = []
    for topic, found in by_topic.items():
        latest = max((one.report for one in found.values()), key=lambda one: one.layout_epoch)
        # Only a resized topic's partitions know their number. But its clients load all of them.
        size = Size(latest.layout_partitions or max(found) + 1, latest.layout_epoch)
        used = [one for number, one in found.items() if number < size.partitions]
        topics.append(TopicUse(topic, size, latest.min_partitions, latest.max_partitions, used))
    return topics


def brokers_with_room(
    topic: TopicUse, brokers: Sequence[BrokerLoad], allowed: Collection[str]
) -> list[str]:
    """Return the brokers that could take a new partition of the topic, least busy first."""
    owners = {one.broker.broker_id for one in topic.partitions}
    free = (one for one in brokers if one.busy < ROOM and one.broker_id not in owners)
    ranked = sorted(free, key=lambda one: one.busy)
    return [one.broker_id for one in ranked if one.broker_id in allowed]


def why_growth_is_useless(topic: TopicUse, hot: Partition, room: Collection[str]) -> str:
    """Return why more partitions would not relieve the hot one, or "" if they would."""
    if hot.report.hot_key_share > HOT_KEY_SHARE:
        return f"one key has {hot.report.hot_key_share:.0%} of its messages"
    others = [one.report.load for one in topic.partitions if one is not hot]
    others += [0.0] * (topic.size.partitions - len(topic.partitions))
    if others and hot.report.load > UNEVEN_RATIO * fmean(others):
        return "producers send far less to the topic's other partitions"
    if not room:
        return "no other broker has room for a new partition"
    return ""


def describe(hot: Partition) -> str:
    return (
        f"{TopicName.parse(hot.report.topic).local} takes {hot.use:.0%} of the capacity of"
        f" {hot.broker.broker_id}, with a load of {hot.report.load:,.0f}"
    )


def decide_resizes(
    topics: Sequence[TopicUse],
    brokers: Sequence[BrokerLoad],
    allowed: Allowed,
    trends: Mapping[str, Trend],
    now_s: float,
    limits: BalanceLimits,
) -> tuple[list[Resize], dict[str, Trend]]:
    """Return the resizes to try now, and the trends for the next call.

    `allowed` names the brokers that may get a partition of each topic. A resize that is refused is
    proposed again after its whole delay.
    """
    kept = dict(_remembered(trends, now_s, limits))
    due: list[tuple[float, Resize]] = []
    for topic in topics:
        if not (topic.highest and topic.size.partitions):
            continue
        growth = _growth(topic, brokers, allowed[topic.topic])
        trend = kept[topic.topic] = _updated(kept.get(topic.topic), topic, growth, now_s)
        if any(one.report.is_just_loaded for one in topic.partitions):
            continue  # a client that prevents the resize may not have reconnected yet
        if growth is not None and trend.short_since_s is not None:
            if now_s - trend.short_since_s >= limits.grow_delay_s:
                due.append((-math.inf if topic.hot else trend.short_since_s, growth))
        elif trend.quiet_since_s is not None:
            due_s = trend.quiet_since_s + max(limits.shrink_delay_s, trend.min_quiet_s)
            if now_s >= due_s:
                due.append((due_s, _shrink(topic, trend.quiet_peak, now_s - trend.quiet_since_s)))
    resizes: list[Resize] = []
    taken: set[str] = set()
    for _, resize in sorted(due):
        # The load that a broker gets from one topic shows only in later reports.
        if len(resizes) < MAX_RESIZES and taken.isdisjoint(resize.targets):
            taken.update(resize.targets)
            resizes.append(resize)
            kept[resize.topic] = _proposed(kept[resize.topic], resize, now_s)
    return resizes, kept


def _remembered(
    trends: Mapping[str, Trend], now_s: float, limits: BalanceLimits
) -> Iterator[tuple[str, Trend]]:
    """A topic may be unloaded between its peaks, so their period is kept longer than its delays."""
    for topic, one in trends.items():
        unseen_s = now_s - one.seen_s - limits.interval_s
        if unseen_s < FORGET_S:
            yield topic, one
        elif unseen_s <= MAX_PERIOD_S and (one.fell_s is not None or one.min_quiet_s):
            yield topic, Trend(one.size, one.seen_s, fell_s=one.fell_s, min_quiet_s=one.min_quiet_s)


def _growth(
    topic: TopicUse, brokers: Sequence[BrokerLoad], allowed: Collection[str]
) -> Resize | None:
    count = topic.size.partitions
    if count < topic.lowest:
        return Resize(topic.topic, topic.size, topic.lowest, "that is its policy's lowest number")
    if count >= topic.highest or (hot := topic.hot) is None:
        return None
    room = brokers_with_room(topic, brokers, allowed)
    if why_growth_is_useless(topic, hot, room):
        return None
    factor = 4 if hot.broker.busy >= SATURATED else 2
    targets = tuple(room[: min(factor * count, topic.highest) - count])
    reason = f"{describe(hot)}, and there is room on {', '.join(targets)}"
    return Resize(topic.topic, topic.size, count + len(targets), reason, targets)


def _needed(use: float) -> int:
    return max(math.ceil(use / QUIET_USE), 1)


def _shrink(topic: TopicUse, peak: float, quiet_s: float) -> Resize:
    reason = (
        f"for {quiet_s:,.0f} s, its partitions together took at most {peak:.0%} of the capacity of"
        " one broker"
    )
    return Resize(topic.topic, topic.size, max(_needed(peak), topic.lowest), reason)


def _updated(trend: Trend | None, topic: TopicUse, growth: Resize | None, now_s: float) -> Trend:
    if trend is None:
        trend = Trend(topic.size, now_s)
    elif trend.size != topic.size:
        trend = Trend(topic.size, now_s, fell_s=trend.fell_s, min_quiet_s=trend.min_quiet_s)
    count = topic.size.partitions
    uses = [one.use for one in topic.partitions]
    peak = max(sum(uses), trend.quiet_peak)
    enough = topic.highest if count > topic.highest else count // 2
    is_quiet = (
        count > topic.lowest and _needed(peak) <= enough and max(uses, default=0) <= QUIET_USE
    )
    return replace(
        trend,
        seen_s=now_s,
        short_since_s=_since(trend.short_since_s, now_s, holds=growth is not None),
        quiet_since_s=_since(trend.quiet_since_s, now_s, holds=is_quiet),
        quiet_peak=peak if is_quiet else 0.0,
    )


def _since(since_s: float | None, now_s: float, *, holds: bool) -> float | None:
    if not holds:
        return None
    return now_s if since_s is None else since_s


def _proposed(trend: Trend, resize: Resize, now_s: float) -> Trend:
    """Start the delays again. A load that has returned makes the next shrink wait longer."""
    fell_s = trend.fell_s
    min_quiet_s = trend.min_quiet_s
    if resize.partitions < resize.size.partitions:
        fell_s = trend.quiet_since_s if fell_s is None else fell_s
    elif resize.targets and fell_s is not None:
        min_quiet_s = 2 * (now_s - fell_s) if now_s - fell_s <= MAX_PERIOD_S else 0.0
        fell_s = None
    return Trend(trend.size, now_s, fell_s=fell_s, min_quiet_s=min_quiet_s)
