"""Keeps the last hour of each topic that this broker has served, and of its consumers.

Message counts are stored as totals, so removing a point loses detail, but no message. With more
topics, each is sampled less often and keeps fewer points.
"""

from array import array
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.features.groups.feature import GROUP, Groups, group_backlogs
from broker.features.queues.feature import Queues
from broker.topic.retention.holds import SUBSCRIPTION
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from broker.topic.traffic import TrafficCounter
from magnetar.runtime.clock import Clock
from serverlib.in_turns import in_turns

SERIES_PER_SAMPLE: Final = 2_000
"""The work of one call of `sample`. The next call continues with the other topics."""
MAX_POINTS: Final = 400_000
"""The points that all loaded topics share. Each takes 56 bytes."""
MIN_SERIES_POINTS: Final = 8
MAX_SERIES_POINTS: Final = 240
MAX_UNLOADED_POINTS: Final = 200_000
"""Above this, the topics that were unloaded first are forgotten."""
SERIES_OVERHEAD_POINTS: Final = 25
TOPICS_PER_TURN: Final = 50
SAMPLED_PER_TURN: Final = 16


class Point(NamedTuple):
    time_ms: int
    published: int
    consumed: int
    """The messages delivered so far, or for a group, committed."""
    backlog: int
    held: int
    """A topic's stored bytes, or a subscription's unacknowledged messages."""
    acknowledged: int = 0
    failed: int = 0
    """The totals of a subscription."""


_WIDTH: Final = len(Point._fields)


class SeriesKey(NamedTuple):
    """A subscription or group, with its `HoldKind.code`. The default is the topic itself."""

    kind: str = ""
    name: str = ""


WHOLE_TOPIC: Final = SeriesKey()


class OwnerHistory(NamedTuple):
    """One series of a topic or partition, from one load until the unload or until now."""

    topic: str
    created_ms: int
    epoch: int
    start_ms: int
    is_loaded: bool
    subscribed_ms: int
    """Distinguishes a subscription from an earlier one of the same name."""
    points: Sequence[Point]
    """Empty if the topic has no such subscription or group."""

    def until(self, time_ms: int) -> OwnerHistory:
        """Return a copy in which later points have this time."""
        points = [
            point if point.time_ms <= time_ms else point._replace(time_ms=time_ms)
            for point in self.points
        ]
        return self._replace(points=points)


def points_in(values: Sequence[int]) -> list[Point]:
    """Return the points whose fields are listed one after the other."""
    return [Point(*values[at : at + _WIDTH]) for at in range(0, len(values), _WIDTH)]


class Series:
    """A bounded list of points. A period without changes takes two."""

    __slots__ = ("counts", "subscribed_ms", "values")

    def __init__(self, first: Point, subscribed_ms: int = 0) -> None:
        self.values = array("q", first)
        self.subscribed_ms = subscribed_ms
        self.counts: Mapping[Hashable, int] = {}
        """The last value of each counter that contributes to `Point.consumed`."""

    def __len__(self) -> int:
        return len(self.values) // _WIDTH

    @property
    def last(self) -> Point:
        return Point(*self.values[-_WIDTH:])

    def consumed_with(self, counts: Mapping[Hashable, int]) -> int:
        """Return the total that follows from these values, and from counters that have ended."""
        total = self.last.consumed
        for source in counts.keys() | self.counts.keys():
            if isinstance(source, TrafficCounter):
                total += source.messages - self.counts.get(source, 0)
            elif source in counts and source in self.counts:
                total += max(counts[source] - self.counts[source], 0)
        return total

    def append(self, point: Point, *, oldest_ms: int, max_points: int) -> None:
        values = self.values
        added = array("q", point)
        added[0] = max(point.time_ms, values[-_WIDTH])  # the clock may have been set back
        if added[1:] == values[1 - _WIDTH :] == values[1 - 2 * _WIDTH : -_WIDTH]:
            del values[-_WIDTH:]
        values.extend(added)
        while len(self) > 2 and values[_WIDTH] <= oldest_ms:
            del values[:_WIDTH]
        while len(self) > max_points:
            for index in reversed(range(1, len(self) // 2, 2)):
                del values[index * _WIDTH : (index + 1) * _WIDTH]


class _Reading(NamedTuple):
    key: SeriesKey
    counts: Mapping[Hashable, int]
    backlog: int
    held: int = 0
    subscribed_ms: int = 0
    acknowledged: int = 0
    failed: int = 0


class _Load:
    """The series of one load of a topic. It does not keep the topic in memory."""

    __slots__ = ("created_ms", "epoch", "name", "published", "series", "start_ms")

    def __init__(self, topic: Topic, start_ms: int) -> None:
        self.name = topic.name
        self.created_ms = topic.log.managed.record.created_ms
        self.epoch = topic.log.managed.owner.epoch
        self.start_ms = max(start_ms, self.created_ms)
        self.published: TrafficCounter | None = topic.publishing.traffic
        self.series: dict[SeriesKey, Series] = {}

    @property
    def cost(self) -> int:
        return sum(len(series) + SERIES_OVERHEAD_POINTS for series in self.series.values())

    def advance(self, reading: _Reading, now_ms: int) -> tuple[Series, Point]:
        """Return the series of a reading, which may be new, and its next point. Store neither."""
        assert self.published is not None
        series = self.series.get(reading.key)
        if series is None or series.subscribed_ms != reading.subscribed_ms:
            whole = self.series.get(WHOLE_TOPIC)
            time_ms, published = whole.last[:2] if whole else (self.start_ms, 0)
            first = Point(min(time_ms, now_ms), published, 0, reading.backlog, reading.held)
            series = Series(first, reading.subscribed_ms)
        return series, Point(
            time_ms=max(now_ms, series.last.time_ms),
            published=self.published.messages,
            consumed=series.consumed_with(reading.counts),
            backlog=reading.backlog,
            held=reading.held,
            acknowledged=max(reading.acknowledged, series.last.acknowledged),
            failed=max(reading.failed, series.last.failed),
        )


class TopicHistories:
    def __init__(self, registry: TopicRegistry, clock: Clock, kept_ms: int) -> None:
        self._registry = registry
        self._clock = clock
        self._kept_ms = kept_ms
        self._loaded: dict[str, _Load] = {}
        self._loaded_series = 0
        self._unloaded: deque[_Load] = deque()
        self._unloaded_cost = 0
        self._due: list[str] = []
        self._round_ms = clock.wall_ms()
        self._previous_round_ms = self._round_ms

    async def sample(self) -> None:
        """Add a point to the series of the topics whose turn it is."""
        if not self._due:
            self._due = self._names()
            self._previous_round_ms = self._round_ms
            self._round_ms = self._clock.wall_ms()
        work = 0
        async for _ in in_turns(range(SERIES_PER_SAMPLE), SAMPLED_PER_TURN):
            if not self._due or work >= SERIES_PER_SAMPLE:
                break
            work += self._sample(self._due.pop())
        self._forget_unloaded()

    async def read(
        self, topics: Iterable[str], key: SeriesKey, start_ms: int, step_ms: int
    ) -> list[OwnerHistory]:
        """Return a series of these topics and their partitions, with two points a step at most."""
        wanted = set(topics)

        def is_wanted(name: str) -> bool:
            return name in wanted or name.rpartition("-partition-")[0] in wanted

        names = [name async for name in in_turns(self._names(), 5_000) if is_wanted(name)]
        found: dict[_Load, OwnerHistory] = {}

        def report(load: _Load, series: Series | None, *current: Point) -> None:
            points = [*points_in(series.values), *current] if series else []
            found[load] = OwnerHistory(
                topic=load.name,
                created_ms=load.created_ms,
                epoch=load.epoch,
                start_ms=load.start_ms,
                is_loaded=load.published is not None,
                subscribed_ms=series.subscribed_ms if series else 0,
                points=_reduced(points, start_ms, max(step_ms, 1)),
            )

        async for name in in_turns(names, TOPICS_PER_TURN):
            if (topic := self._follow(name)) is not None:
                load = self._loaded.get(name) or _Load(topic, self._round_ms)
                reading = next((each for each in _readings(topic) if each.key == key), None)
                if reading is None:
                    report(load, None)
                else:
                    report(load, *load.advance(reading, self._clock.wall_ms()))
        unloaded = [load for load in self._unloaded if is_wanted(load.name)]
        async for load in in_turns(unloaded, TOPICS_PER_TURN):
            report(load, load.series.get(key))
        return [*found.values()]

    def _names(self) -> list[str]:
        new = [topic.name for topic in self._registry.all() if topic.name not in self._loaded]
        return [*self._loaded, *new]

    def _sample(self, name: str) -> int:
        """Sample one topic, and return the number of its series."""
        if (topic := self._follow(name)) is None:
            return 1
        if (load := self._loaded.get(name)) is None:
            load = self._loaded[name] = _Load(topic, self._previous_round_ms)
        now_ms = self._clock.wall_ms()
        advanced = [(reading, *load.advance(reading, now_ms)) for reading in _readings(topic)]
        self._loaded_series += len(advanced) - len(load.series)
        load.series = {reading.key: series for reading, series, _ in advanced}
        for reading, series, point in advanced:
            self._append(series, point, reading.counts)
        return len(advanced)

    def _append(self, series: Series, point: Point, counts: Mapping[Hashable, int]) -> None:
        share = max(MAX_POINTS // self._loaded_series, MIN_SERIES_POINTS)
        series.counts = counts
        series.append(
            point, oldest_ms=point.time_ms - self._kept_ms, max_points=min(share, MAX_SERIES_POINTS)
        )

    def _follow(self, name: str) -> Topic | None:
        """Return the topic if it is loaded, and end the series of an earlier load."""
        topic = self._registry.get(name)
        load = self._loaded.get(name)
        if load is None or (topic is not None and topic.publishing.traffic is load.published):
            return topic
        assert load.published is not None
        for series in load.series.values():
            point = series.last._replace(
                time_ms=self._clock.wall_ms(),
                published=load.published.messages,
                consumed=series.consumed_with({}),
            )
            self._append(series, point, {})
        load.published = None
        self._loaded_series -= len(load.series)
        self._unloaded.append(self._loaded.pop(name))
        self._unloaded_cost += load.cost
        return topic

    def _forget_unloaded(self) -> None:
        oldest_ms = self._clock.wall_ms() - self._kept_ms
        while self._unloaded and (
            self._unloaded_cost > MAX_UNLOADED_POINTS
            or self._unloaded[0].series[WHOLE_TOPIC].last.time_ms < oldest_ms
        ):
            self._unloaded_cost -= self._unloaded.popleft().cost


def _readings(topic: Topic) -> Iterator[_Reading]:
    if topic.meters.topic:  # these also count a reader that came and went between two samples
        counters = [topic.meters.outgoing]
    else:
        counters = [subscription.traffic for subscription in topic.subscriptions()]
        counters += [topic.fetcher.traffic] if topic.fetcher else []
    yield _Reading(
        key=WHOLE_TOPIC,
        counts={counter: counter.messages for counter in counters},
        backlog=sum(backlog.messages for backlog in topic.holds.backlogs()),
        held=topic.log.storage_bytes,
    )
    queue = queues.own if (queues := topic.features.get(Queues)) else None
    broadcasts: dict[str, list[Subscription]] = {}
    for subscription in topic.state.subscriptions.values():
        if subscription.member:
            broadcasts.setdefault(subscription.group, []).append(subscription)
        if subscription.member or not subscription.durable:
            continue
        totals = subscription.backlog.lag_totals
        backlog = subscription.backlog.messages
        if queue is not None and queue.subscription is subscription:
            backlog = queue.length.messages + subscription.view.messages_in_flight
        yield _Reading(
            key=SeriesKey(SUBSCRIPTION.code, subscription.name),
            counts={subscription.traffic: subscription.traffic.messages},
            backlog=backlog,
            held=subscription.view.messages_in_flight,
            subscribed_ms=subscription.created_ms,
            acknowledged=totals.acknowledged,
            failed=totals.failed,
        )
    for name, members in broadcasts.items():
        yield _Reading(
            key=SeriesKey(SUBSCRIPTION.code, name),
            counts={member.traffic: member.traffic.messages for member in members},
            backlog=max(member.backlog.messages for member in members),
            held=sum(member.view.messages_in_flight for member in members),
            acknowledged=sum(member.backlog.lag_totals.acknowledged for member in members),
            failed=sum(member.backlog.lag_totals.failed for member in members),
        )
    if (groups := topic.features.get(Groups)) is not None:
        for name, lag in group_backlogs(topic).items():
            position = groups.positions.get(name)
            # A reset starts another counter, so that skipped messages do not count as consumed.
            yield _Reading(
                key=SeriesKey(GROUP.code, name),
                counts={position.reset_ms: position.offset} if position else {},
                backlog=lag,
            )


def _reduced(points: Sequence[Point], start_ms: int, step_ms: int) -> list[Point]:
    """Keep the points on both sides of each step's end, which determine the values there."""
    steps = [max((point.time_ms - start_ms - 1) // step_ms, -1) for point in points]
    return [
        point
        for index, point in enumerate(points)
        if index in (0, len(points) - 1) or steps[index - 1] != steps[index + 1]
    ]
