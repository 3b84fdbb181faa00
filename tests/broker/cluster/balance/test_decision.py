"""The leader's choice of which topics to move, and when."""

from collections import defaultdict
from dataclasses import replace
from random import Random

import pytest

from broker.cluster.balance.decision import Allowed, History, Move, decide
from broker.settings import BalanceLimits
from magnetar.admin.values import BrokerLoad, TopicLoad

AT_ONCE = BalanceLimits(min_load=10, trigger_delay_s=0)
ANYWHERE: Allowed = defaultdict(lambda: frozenset("abcdefgh"))


def brokers(**loads: list[float]) -> list[BrokerLoad]:
    return [
        BrokerLoad(
            name,
            sum(topics),
            len(topics),
            tuple(TopicLoad(f"{name}{number}", load) for number, load in enumerate(topics)),
        )
        for name, topics in loads.items()
    ]


def moves_of(loads: list[BrokerLoad], allowed: Allowed = ANYWHERE) -> list[Move]:
    return decide(loads, allowed, History(), 0, AT_ONCE)[0]


def after(loads: list[BrokerLoad], moves: list[Move]) -> list[BrokerLoad]:
    targets = {move.topic: move.target for move in moves}
    owned: dict[str, list[float]] = {one.broker_id: [] for one in loads}
    for one in loads:
        for topic in one.movable:
            owned[targets.get(topic.topic, one.broker_id)].append(topic.load)
    return brokers(**owned)


def test_new_brokers_get_their_share_with_the_fewest_moves() -> None:
    loads = brokers(a=[10] * 12, b=[], c=[], d=[])
    moves = moves_of(loads)
    assert len(moves) == 9
    assert [one.load for one in after(loads, moves)] == [30] * 4


@pytest.mark.parametrize(
    "loads",
    [
        pytest.param(brokers(a=[1] * 9, b=[]), id="nearly idle"),
        pytest.param(brokers(a=[1_000], b=[]), id="one topic"),
        pytest.param(brokers(a=[100, 101], b=[99]), id="roles would swap"),
        pytest.param(brokers(a=[100, 100]), id="one broker"),
        pytest.param([], id="no answers"),
    ],
)
def test_nothing_moves_without_a_gain(loads: list[BrokerLoad]) -> None:
    assert moves_of(loads) == []


def test_a_broker_that_cannot_be_relieved_does_not_block_the_next() -> None:
    assert moves_of(brokers(a=[110], b=[50, 50], c=[])) == [Move("b0", "b", "c")]


def test_between_the_two_ratios_balancing_goes_on_but_does_not_start() -> None:
    loads = brokers(a=[5] * 23, b=[5] * 17)
    _, balancing = decide(brokers(a=[5] * 40, b=[]), ANYWHERE, History(), 0, AT_ONCE)
    assert moves_of(loads) == []
    assert decide(loads, ANYWHERE, balancing, 1, AT_ONCE)[0]


def test_a_short_burst_moves_nothing() -> None:
    limits, history = replace(AT_ONCE, trigger_delay_s=5), History()
    uneven, even = brokers(a=[50, 50], b=[]), brokers(a=[50], b=[50])
    for now_s, loads in [(0, uneven), (4, uneven), (5, even), (6, uneven), (10, uneven)]:
        moves, history = decide(loads, ANYWHERE, history, now_s, limits)
        assert moves == []
    assert decide(uneven, ANYWHERE, history, 11, limits)[0]


def test_moves_are_bounded_in_every_minute() -> None:
    limits, history, counts = replace(AT_ONCE, moves_per_minute=3), History(), []
    for now_s in (0, 30, 59, 60):
        moves, history = decide(brokers(a=[5] * 40, b=[]), ANYWHERE, history, now_s, limits)
        counts.append(len(moves))
    assert counts == [3, 0, 0, 3]


def test_an_isolated_group_is_balanced_on_its_own() -> None:
    loads = brokers(a=[10, 10], b=[], c=[500, 500], d=[])
    allowed = {
        **dict.fromkeys(["a0", "a1"], frozenset("ab")),
        **dict.fromkeys(["c0", "c1"], frozenset("c")),
    }
    assert moves_of(loads, allowed) == [Move("a0", "a", "b")]


@pytest.mark.parametrize("seed", range(5))
def test_any_start_ends_even_and_then_rests(seed: int) -> None:
    chance = Random(seed)
    loads = brokers(
        **{
            name: [chance.uniform(1, 100) for _ in range(chance.choice((0, 20, 60)))]
            for name in "abcdefgh"
        }
    )
    loads = after(loads, moves_of(loads))
    assert max(one.load for one in loads) <= 1.2 * sum(one.load for one in loads) / len(loads)
    assert moves_of(loads) == []
