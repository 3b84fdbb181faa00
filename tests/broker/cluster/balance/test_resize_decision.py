"""The leader's choice of resizes, against a model of brokers that follows them."""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace

import pytest

from broker.cluster.balance.load import BusyMeter
from broker.cluster.balance.resize_decision import (
    MAX_RESIZES,
    Resize,
    Trend,
    decide_resizes,
    topics_of,
)
from broker.settings import BalanceLimits
from magnetar.admin.values import BrokerLoad, PartitionLoad
from magnetar.murmur3 import murmur3_32

pytestmark = pytest.mark.extended

TOPIC = "persistent://public/default/orders"
CAPACITY = 100_000
LIMITS = BalanceLimits(grow_delay_s=20, shrink_delay_s=200)
STEP_S = 10
EVEN = {None: 1.0}
"""The shares of the keys in the traffic. None stands for many small ones."""
SEEDS = range(40)


@dataclass
class Model:
    """One topic. Its producers wait for the busiest broker, because they keep keys in order."""

    brokers: int = 4
    lowest: int = 1
    highest: int = 16
    keys: dict[str | None, float] = field(default_factory=lambda: EVEN)
    other_busy: Counter[str] = field(default_factory=Counter)
    bookie_limit: float = 1e9
    owners: list[str] = field(default_factory=lambda: ["b0"])
    now_s: float = 0
    trends: dict[str, Trend] = field(default_factory=dict)
    resizes: list[Resize] = field(default_factory=list)

    @property
    def names(self) -> list[str]:
        return [f"b{number}" for number in range(self.brokers)]

    def reports(self, demand: float) -> list[BrokerLoad]:
        count = len(self.owners)
        shares = [self.keys.get(None, 0) / count] * count
        top = [0.0] * count
        for key, share in self.keys.items():
            if key is not None:
                number = murmur3_32(key) % count
                shares[number] += share
                top[number] = max(top[number], share)
        owned = Counter[str]()
        for owner, share in zip(self.owners, shares, strict=True):
            owned[owner] += share
        limits = ((1 - self.other_busy[name]) / share for name, share in owned.items() if share)
        rate = min(demand, self.bookie_limit, *limits)
        epoch = len(self.resizes)
        partitions = defaultdict(list)
        for number, (owner, share) in enumerate(zip(self.owners, shares, strict=True)):
            partitions[owner].append(
                PartitionLoad(
                    topic=f"{TOPIC}-partition-{number}",
                    load=rate * share * CAPACITY,
                    hot_key_share=top[number] / share if share else 0,
                    layout_epoch=epoch,
                    layout_partitions=count if epoch else 0,
                    min_partitions=self.lowest,
                    max_partitions=self.highest,
                )
            )
        busy = {name: self.other_busy[name] + rate * owned[name] for name in self.names}
        return [
            BrokerLoad(name, busy[name] * CAPACITY, 1, (), busy[name], tuple(partitions[name]))
            for name in self.names
        ]

    def run(self, seconds: float, demand: Callable[[float], float]) -> list[int]:
        """Return the sizes to which the topic was resized. `demand` is in brokers."""
        before = len(self.resizes)
        for _ in range(int(seconds / STEP_S)):
            self.now_s += STEP_S
            reports = self.reports(demand(self.now_s))
            resizes, self.trends = decide_resizes(
                topics_of(reports, LIMITS),
                reports,
                {TOPIC: frozenset(self.names)},
                self.trends,
                self.now_s,
                LIMITS,
            )
            for resize in resizes:
                assert resize.size.partitions == len(self.owners) != resize.partitions
                assert self.lowest <= resize.partitions <= self.highest
                spread = self.names * resize.partitions
                self.owners = [*self.owners, *resize.targets, *spread][: resize.partitions]
                self.resizes.append(resize)
        return [one.partitions for one in self.resizes[before:]]


def drawn(random: Random, **fields) -> Model:
    model = Model(brokers=random.randint(1, 12), highest=random.randint(2, 16), **fields)
    model.lowest = random.randint(1, 2)
    model.other_busy.update({name: random.choice((0, 0, 0.1, 0.3, 0.7)) for name in model.names})
    return model


def test_a_saturated_topic_grows_onto_the_idle_brokers_and_shrinks_after_a_long_quiet():
    model = Model()

    assert model.run(20, lambda _: 3) == []
    assert model.run(10, lambda _: 3) == [4]
    assert model.owners == model.names
    assert model.run(1_000, lambda _: 3) == []
    assert model.run(200, lambda _: 0.1) == []
    assert model.run(10, lambda _: 0.1) == [1]
    assert "takes 100% of the capacity of b0" in model.resizes[0].reason
    assert "for 200 s, its partitions together took at most 10%" in model.resizes[1].reason


def test_a_quiet_topic_shrinks_only_to_its_lowest_number():
    model = Model(lowest=3, highest=8, owners=["b0", "b1", "b2", "b3"] * 2)

    assert model.run(1_000, lambda _: 0.01) == [3]


def test_a_topic_that_is_busy_but_gets_all_it_needs_only_doubles():
    assert Model().run(2_000, lambda _: 0.85) == [2]


@pytest.mark.parametrize(
    "model",
    [
        Model(keys={"whale": 0.6, None: 0.4}),
        Model(bookie_limit=0.5),
        Model(brokers=1),
        Model(other_busy=Counter(b1=0.6, b2=0.6, b3=0.6)),
        Model(other_busy=Counter(b0=0.7)),
        Model(highest=1),
        Model(lowest=0, highest=0),
    ],
    ids=["hot key", "slow bookies", "alone", "no room", "a move helps", "highest", "off"],
)
def test_a_topic_does_not_grow_if_that_cannot_help_or_is_not_allowed(model):
    assert model.run(1_000, lambda _: 3) == []


def test_producers_that_use_one_partition_get_no_more_than_one_growth():
    model = Model(brokers=12)
    model.run(30, lambda _: 3)
    together = [key for key in map(str, range(200)) if murmur3_32(key) % 4 == 0]
    model.keys = dict.fromkeys(together, 1 / len(together))

    assert model.run(1_000, lambda _: 3) == []


def test_a_brokers_busy_share_is_that_of_the_last_window():
    now_s = 0
    clock = SimpleNamespace(monotonic_s=lambda: now_s)
    meter = BusyMeter(lambda: 1.1 * min(now_s, 20), clock, window_s=10)
    shares = {}
    for now_s in range(0, 32, 2):
        shares[now_s] = round(meter.measure(), 2)

    assert [shares[at_s] for at_s in (0, 4, 20, 24, 30)] == [0, 0.44, 1, 0.66, 0]


def test_short_bursts_resize_nothing():
    assert Model().run(2_000, lambda now_s: 3 if now_s % 60 < 20 else 0) == []


def test_a_size_outside_the_range_returns_into_it_but_never_into_an_overload():
    assert Model(lowest=3).run(30, lambda _: 0) == [3]
    model = Model(highest=3, owners=["b0", "b1", "b2", "b3"])
    assert model.run(1_000, lambda _: 2) == []
    assert model.run(1_000, lambda _: 0.8) == [3]


def test_a_manual_resize_starts_the_quiet_time_again():
    model = Model(owners=["b0", "b1"])
    model.run(150, lambda _: 0)
    model.owners.append("b2")

    assert model.run(200, lambda _: 0) == []
    assert model.run(10, lambda _: 0) == [1]


def test_a_daily_peak_keeps_its_partitions_although_the_topic_is_unloaded_at_night():
    model = Model()
    days = []
    for _ in range(4):
        days.append(model.run(100, lambda _: 3) + model.run(300, lambda _: 0))
        model.now_s += 86_000

    assert days == [[4, 1], [4], [], []]


def test_a_topic_that_was_unloaded_for_long_starts_its_delays_again():
    model = Model()
    assert model.run(100, lambda _: 3) + model.run(300, lambda _: 0) == [4, 1]
    model.run(10, lambda _: 3)
    model.now_s += 86_000

    assert model.run(20, lambda _: 3) == []
    assert model.run(10, lambda _: 3) == [4]


def test_a_topic_grows_with_the_longest_pause_between_checks():
    limits = BalanceLimits(interval_s=3_600)
    model = Model()
    reports = model.reports(3)
    topics = topics_of(reports, limits)
    allowed = {TOPIC: frozenset(model.names)}

    _, trends = decide_resizes(topics, reports, allowed, {}, 0, limits)
    resizes, _ = decide_resizes(topics, reports, allowed, trends, 3_601, limits)

    assert [one.partitions for one in resizes] == [4]


def test_hot_topics_do_not_count_on_the_same_room_and_none_waits_for_ever():
    def partition(name: str, load: float, lowest: int) -> PartitionLoad:
        return PartitionLoad(f"{TOPIC}-{name}-partition-0", load, 0, 0, 0, lowest, 8)

    small = tuple(partition(f"small{number}", 0, 2) for number in range(3 * MAX_RESIZES))
    reports = [
        BrokerLoad("a", CAPACITY, 1, (), 1, (partition("a", CAPACITY, 1),)),
        BrokerLoad("b", CAPACITY, 1, (), 1, (partition("b", CAPACITY, 1),)),
        BrokerLoad("c", 0, 1, (), 0, small),
    ]
    topics = topics_of(reports, LIMITS)
    anywhere = defaultdict(lambda: frozenset("abc"))
    trends, proposed = {}, set()
    for now_s in range(0, 40, 2):
        resizes, trends = decide_resizes(topics, reports, anywhere, trends, now_s, LIMITS)
        assert len(resizes) <= MAX_RESIZES and sum(bool(one.targets) for one in resizes) <= 1
        proposed.update(one.topic for one in resizes)

    assert len(proposed) == len(topics)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_steady_load_comes_to_rest(seed):
    random = Random(seed)
    model = drawn(random)
    model.run(300, lambda _: 10 * random.random() * (seed % 2))
    level = random.choice((0, 0.3, 0.6, 0.8, 1, 3, 10)) + random.uniform(0, 0.1)

    def demand(_: float) -> float:
        return level * random.uniform(0.95, 1.05)

    assert len(model.run(2_000, demand)) <= 4
    assert model.run(2_000, demand) == []


@pytest.mark.parametrize("seed", SEEDS)
def test_a_bursty_load_comes_to_rest(seed):
    random = Random(seed)
    model = drawn(random)
    period_s = random.choice((60, 200, 300, 500, 1_000))
    burst_s = random.uniform(10, period_s / 2)
    high = random.uniform(0.8, 8)
    low = random.choice((0, 0.1, 0.4))

    def demand(now_s: float) -> float:
        return high if now_s % period_s < burst_s else low

    assert len(model.run(max(3 * period_s, 1_000), demand)) <= 8
    assert model.run(3_000, demand) == []


@pytest.mark.parametrize("seed", SEEDS)
def test_a_skewed_load_comes_to_rest(seed):
    random = Random(seed)
    exponent = random.uniform(0.5, 3)
    weights = {f"{seed}-{rank}": rank**-exponent for rank in range(1, random.randint(2, 20))}
    model = drawn(random, keys={key: one / sum(weights.values()) for key, one in weights.items()})
    level = random.choice((0.5, 0.9, 1.5, 4, 10))

    assert len(model.run(2_000, lambda _: level)) <= 5
    assert model.run(2_000, lambda _: level) == []
