"""The rates of a lag, and the time until its backlog is gone."""

from dataclasses import dataclass
from types import SimpleNamespace

from broker.features.groups.commit_rates import CommitRates
from broker.features.groups.records import GroupPositioned
from broker.topic.lag_meter import LagMeter, LagTotals, sum_of_lags, unloaded_lag
from magnetar.admin.topic_values import Lag


@dataclass
class SetClock:
    now_s: int = 1

    def monotonic_s(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return self.now_s * 1000


def test_the_rates_are_those_of_the_last_minute():
    clock = SetClock()
    meter = LagMeter(LagTotals(0, 0), clock)
    for second in range(1, 121):
        clock.now_s += 1
        meter.sample(totals := LagTotals(1_000 + 2 * second, 5 * second, second))

    assert meter.read(totals, Lag(30, 7)) == Lag(30, 7, 2, 5, 1, 10, 1_000)
    assert len(meter._samples) <= 15


def test_the_sum_of_partitions_has_its_own_forecast():
    parts = [Lag(10, 9, 1, 5, 1, 2.5, 4), Lag(0, 0, 2, 2, 0, 0, 3), unloaded_lag(Lag(30, 8))]

    assert sum_of_lags(parts) == Lag(40, 8, 3, 7, 1, 10, 3)
    assert sum_of_lags(parts[2:]).drain_seconds is None
    assert sum_of_lags([*parts, None]) is None


def test_a_commit_with_a_new_time_of_reset_counts_no_messages():
    log = SimpleNamespace(published_messages=100, visible_between=lambda first, end: end - first)
    log.offsets = SimpleNamespace(start=0)
    log.deleted_below = 0
    rates, before = CommitRates(log, SetClock()), None
    for offset, reset_ms in ((5, 0), (8, 0), (90, 7), (92, 7)):
        rates.count(before, before := GroupPositioned("g", offset, 1, reset_ms))

    assert rates.totals("g").acknowledged == 5
