"""Which deaths of workers the check of I30 counts."""

from __future__ import annotations

from tests.sim.mortal_worker import Death, Losses

POISON = ("p0", 7)


def judged(*tokens: str, in_peace: bool, unnoticed: tuple[str, ...] = ()) -> list[str]:
    losses = Losses()
    losses.deaths += [Death(POISON, token, in_peace) for token in tokens]
    losses.unnoticed.update(unnoticed)
    return losses.judge(set(), max_deliveries=1)


def test_deaths_add_up_over_changes_of_owner() -> None:
    assert judged("1-1", "2-1", in_peace=True) == []
    assert judged("1-1", "2-1", "3-1", in_peace=True)


def test_only_a_death_that_a_closing_topic_could_not_see_goes_uncounted() -> None:
    assert judged("1-1", "1-2", "2-1", in_peace=True, unnoticed=("1-2",)) == []
    assert judged("1-1", "1-2", "2-1", "2-2", in_peace=True, unnoticed=("1-2",))


def test_one_owner_counts_every_death_also_during_faults() -> None:
    assert judged("1-1", "1-2", "2-1", in_peace=False) == []
    assert judged("1-1", "1-2", "1-3", in_peace=False)
