"""Buckets, the window of the last minute, and quantiles."""

import math
from random import Random

import pytest

from serverlib.histogram import SECONDS, Histogram, quantiles_ms


def test_a_bound_belongs_to_its_bucket() -> None:
    histogram = Histogram((1, 10), now_s=0)

    for value in (0, 1, 2, 10, 11):
        histogram.observe(value)

    assert (histogram.counts, histogram.sum) == ([2, 2, 1], 24)


@pytest.mark.parametrize("scrape_interval_s", [1, 15, 120])
def test_the_last_minute_does_not_depend_on_the_scrape_interval(scrape_interval_s: int) -> None:
    histogram = Histogram((1,), now_s=0)

    for now_s in range(1, 601):
        histogram.observe(0 if now_s < 300 else 2)
        if now_s % scrape_interval_s == 0:
            found = histogram.last_minute(now_s)

    assert found == [0, 60]


def test_quantiles_are_interpolated_within_a_bucket() -> None:
    histogram = Histogram(SECONDS, now_s=0)
    assert math.isnan(quantiles_ms(histogram.counts)["0.5"])

    for value_s in [0.0015] * 98 + [0.15] * 2:
        histogram.observe(value_s)

    found = quantiles_ms(histogram.counts)
    assert (found["0.5"], found["0.99"], found["1.0"]) == pytest.approx((1.51, 150, 200), rel=0.01)


@pytest.mark.parametrize("repeats", [0, 1, 3])
def test_ages_are_counted_as_single_observations_would_be(repeats):
    random = Random(1)
    near_bounds = [round(bound * 1000) + off for bound in SECONDS for off in (-1, 0, 1)]
    for _ in range(50):
        times_ms = sorted(1_000_000 - age for age in random.choices([-5, *near_bounds], k=30))
        together = Histogram(SECONDS, 0)
        singly = Histogram(SECONDS, 0)

        together.observe_ages(1_000_000, times_ms, repeats)
        for time_ms in times_ms * repeats:
            singly.observe(max(1_000_000 - time_ms, 0) / 1000)

        assert (together.counts, together.sum) == (singly.counts, pytest.approx(singly.sum))
