"""The worker crashes that count towards the limit of I30."""

from tests.sim.mortal_worker import Death, Losses

POISON = ("p0", 7)


def violations(*tokens: str, after_heal: bool, unnoticed: tuple[str, ...] = ()) -> list[str]:
    losses = Losses()
    losses.deaths += [Death(POISON, token, after_heal) for token in tokens]
    losses.unnoticed.update(unnoticed)
    return losses.check(set(), max_deliveries=1)


def test_deaths_add_up_over_changes_of_owner() -> None:
    assert violations("1-1", "2-1", after_heal=True) == []
    assert violations("1-1", "2-1", "3-1", after_heal=True)


def test_only_a_death_that_a_closing_topic_could_not_see_goes_uncounted() -> None:
    assert violations("1-1", "1-2", "2-1", after_heal=True, unnoticed=("1-2",)) == []
    assert violations("1-1", "1-2", "2-1", "2-2", after_heal=True, unnoticed=("1-2",))


def test_one_owner_counts_every_death_also_during_faults() -> None:
    assert violations("1-1", "1-2", "2-1", after_heal=False) == []
    assert violations("1-1", "1-2", "1-3", after_heal=False)


def test_a_change_of_owner_excuses_only_a_death_whose_grace_period_is_running() -> None:
    losses = Losses()
    losses.expected_until_s.update({"1-1": 4.0, "1-2": 6.0})

    losses.owner_changed(5.0)

    assert losses.unnoticed == {"1-2"}
