"""The brokers that may serve a namespace."""

from collections import Counter

import pytest

from broker.cluster.ownership.ownership import preferred
from broker.cluster.ownership.placement import Brokers, PlacementRule, eligible
from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRegistration


def brokers(names: str, draining: str = "") -> Brokers:
    return tuple(
        BrokerRegistration(BrokerId(name), "1", Address(name, 1), draining=name in draining.split())
        for name in names.split()
    )


def ids(found: Brokers) -> str:
    return " ".join(one.broker_id for one in found)


@pytest.mark.parametrize(
    ("rule", "draining", "expected"),
    [
        (PlacementRule(), "a", "b gold-1 gold-2"),
        (PlacementRule(), "a b gold-1 gold-2", "a b gold-1 gold-2"),
        (PlacementRule("gold-*"), "", "gold-1 gold-2"),
        (PlacementRule("!gold-*"), "", "a b"),
        (PlacementRule("a, gold-*,!gold-2,"), "", "a gold-1"),
        (PlacementRule("gold-*", "b"), "gold-1", "gold-2"),
        (PlacementRule("gold-*", "b"), "gold-1 gold-2", "b"),
        (PlacementRule("x", "y"), "a", "b gold-1 gold-2"),
    ],
)
def test_isolation(rule: PlacementRule, draining: str, expected: str) -> None:
    assert ids(eligible("t/n", rule, brokers("a b gold-1 gold-2", draining))) == expected


@pytest.mark.parametrize(
    ("names", "members_per_broker"),
    [("a b c d e f g", [1] * 7), ("a b c", [1, 1, 1]), ("a b", [1, 2]), ("a", [3])],
)
def test_an_anti_affinity_group_shares_only_when_brokers_are_too_few(
    names: str, members_per_broker: list[int]
) -> None:
    rule = PlacementRule(group=("t/x", "t/y", "t/z"))
    shares = [eligible(member, rule, brokers(names)) for member in rule.group]
    assert all(shares)
    assert sorted(Counter(one for share in shares for one in share).values()) == members_per_broker


PARTITIONS = [f"persistent://public/default/orders-partition-{number}" for number in range(1_000)]


@pytest.mark.parametrize("count", [3, 5, 6])
def test_partitions_are_spread_evenly(count: int) -> None:
    alive = brokers(" ".join(f"broker-{number}" for number in range(count)))

    shares = Counter(preferred(name, alive) for name in PARTITIONS)

    assert max(shares.values()) < 1.3 * len(PARTITIONS) / count


def test_the_choice_of_a_broker_is_the_same_in_later_releases() -> None:
    chosen = (preferred(name, brokers("a b c")).broker_id for name in PARTITIONS[:20])

    assert "".join(chosen) == "bbcbbcaaccccacbbbcab"
