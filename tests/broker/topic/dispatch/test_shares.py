"""`divide` gives the same shares as serving one consumer after the other."""

import random
from dataclasses import dataclass

import pytest

from broker.topic.dispatch.masks import set_bits
from broker.topic.dispatch.picker import RoundRobinPicker
from broker.topic.dispatch.shares import divide


@dataclass(eq=False)
class Consumer:
    number: int
    permits: int
    priority_level: int
    closed = parked = False


def picker_of(consumers: list[tuple[int, int]]) -> RoundRobinPicker:
    picker = RoundRobinPicker()
    for number, (permits, level) in enumerate(consumers):
        picker.join(Consumer(number, permits, level))
    return picker


def step_by_step(picker, mask: int, limit: int, step: int) -> dict[int, int]:
    shares, left = {}, [*set_bits(mask)][:limit]
    while left and (one := picker.first(lambda one: one.permits > 0)):
        count = min(step, one.permits)
        taken, left = left[:count], left[count:]
        one.permits -= len(taken)
        shares[one.number] = shares.get(one.number, 0) | sum(1 << index for index in taken)
        picker.served(one)
    return shares


def order_of(picker) -> list[list[int]]:
    return [[one.number for one in ring] for ring in picker._rings.values()]


@pytest.mark.extended
def test_shares_and_the_order_afterwards_match_the_model() -> None:
    chance = random.Random(1)
    for _ in range(3_000):
        consumers = [
            (chance.choice([0, 1, 2, 7, 30, 500]), chance.randrange(2))
            for _ in range(chance.randint(1, 6))
        ]
        mask = chance.choice([chance.getrandbits(120) | 1, (2 << chance.randrange(120)) - 1])
        asked = mask << chance.randrange(3), chance.choice([5, 60, 999]), chance.choice([1, 1, 4])
        picker, model = picker_of(consumers), picker_of(consumers)

        shares = divide(picker, lambda one: one.permits, *asked, interleaved=True)

        assert {one.number: part for one, part in shares.items()} == step_by_step(model, *asked)
        assert order_of(picker) == order_of(model)
