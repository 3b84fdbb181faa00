"""Compaction gives way to writers, within bounds."""

import itertools

import pytest

from bookie.pace import Pace


class Stopwatch:
    now_s = slept_s = 0.0

    def monotonic_s(self):
        return self.now_s

    async def sleep(self, seconds):
        self.now_s += seconds
        self.slept_s += seconds


@pytest.mark.parametrize(
    ("commits_per_step", "max_total_pause_s", "paused_s"),
    [
        pytest.param(1, 60, 9, id="writers get nine tenths of the time"),
        pytest.param(0, 60, 0, id="no pause without writers"),
        pytest.param(1, 2, 2, id="work that piles up stops pausing"),
        pytest.param(1, 0, 0, id="urgent work never pauses"),
    ],
)
async def test_pauses_in_a_second_of_work(commits_per_step, max_total_pause_s, paused_s):
    clock = Stopwatch()
    pace = Pace(clock, itertools.count(0, commits_per_step).__next__, max_total_pause_s)

    for _ in range(100):
        clock.now_s += 0.01
        await pace.step()

    assert clock.slept_s == pytest.approx(paused_s, rel=0.05)
