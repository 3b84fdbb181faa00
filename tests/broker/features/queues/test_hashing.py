"""The consistent-hash exchange."""

import random

import pytest

from broker.features.queues.routing.message import BasicProperty, Message, properties_of
from broker.features.queues.routing.table import encode_table
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Binding, Change, Exchange, Queue

WEIGHTS = {"a": "1", "b": "3", "c": "20", "d": "7"}
VALUES = ["", None, True, False, -5, 2**40, *range(20), *("é" + "k" * n for n in range(40))]


def topology(arguments, weights) -> Topology:
    made = Topology()
    made.apply(Change(Exchange("x", "x-consistent-hash", arguments=encode_table(arguments))))
    for name, weight in weights.items():
        made.apply(Change(Queue(name)))
        made.apply(Change(Binding("x", name, weight)))
    return made


def reached(made: Topology, key="", headers=None, fields=None) -> str:
    properties = properties_of(headers or {}).changed(fields or {})
    return "".join(one.name for one in made.route("x", Message("x", key, properties, b"")))


@pytest.mark.parametrize(
    ("arguments", "parts", "in_rabbitmq"),
    [
        (
            {},
            lambda one: {"key": str(one)},
            "cdddccbcccddcbdccdcccdcddccacddcccddcccccbbbcccdbccccbccddcdcddccd",
        ),
        (
            {"hash-header": "h"},
            lambda one: {"headers": {"h": one}},
            "cbddbccdccbddcbcccbccddddacacddcccddcccccbbbcccdbccccbccddcdcddccd",
        ),
        (
            {"hash-property": "message_id"},
            lambda one: {
                "fields": {} if one is None else {BasicProperty.MESSAGE_ID: str(one).encode()}
            },
            "cbddccbcccddcbdccdcccdcddccacddcccddcccccbbbcccdbccccbccddcdcddccd",
        ),
        (
            {"hash-property": "timestamp"},
            lambda one: {
                "fields": type(one) is int and {BasicProperty.TIMESTAMP: abs(one).to_bytes(8)}
            },
            "bbbbdcbcccddcbdccdcccdcddc" + "b" * 40,
        ),
    ],
)
def test_a_value_reaches_the_same_queue_as_in_rabbitmq_4_2(arguments, parts, in_rabbitmq):
    made = topology(arguments, WEIGHTS)
    assert "".join(reached(made, **parts(one)) for one in VALUES) == in_rabbitmq


def test_a_change_moves_only_the_keys_of_its_queue_and_a_copy_routes_alike():
    chance, keys = random.Random(1), [*map(str, range(40))]
    made = topology({}, dict.fromkeys("abcde", "1"))
    for _ in range(60):
        before = [reached(made, key) for key in keys]
        binding = Binding("x", chance.choice("abcde"), chance.choice("12"))
        change = Change(binding, binding in made.bindings_from("x"))
        copy = Topology()
        for one in (*made.snapshot(), change):
            copy.apply(one)
        made.apply(change)
        after = [reached(made, key) for key in keys]
        assert all(
            binding.destination in (x, y) for x, y in zip(before, after, strict=True) if x != y
        )
        assert [reached(copy, key) for key in keys] == after
        assert len(copy) == len(made)
