"""Routine checks of ledgers leave most of a bookie's time to its clients."""

import pytest

from bookie.repair.worklist import Worklist
from ledger.repair.limits import RepairLimits


class CountingClock:
    now_s = 0.0

    def monotonic_s(self):
        return self.now_s

    async def sleep(self, seconds):
        self.now_s += seconds


@pytest.mark.parametrize(
    ("is_routine", "visit_s", "busy_share"), [(True, 0.005, 0.2), (False, 0.005, 1), (True, 5, 1)]
)
async def test_only_routine_work_pauses_and_never_for_long(is_routine, visit_s, busy_share):
    clock = CountingClock()
    worklist = Worklist("audit", lambda _: clock.sleep(visit_s), clock, RepairLimits())
    worklist.replace(range(3_200))

    await worklist.work(is_routine=is_routine)

    assert not worklist.remaining
    assert 3_200 * visit_s / clock.now_s == pytest.approx(busy_share, rel=0.02)
