"""The division of pending bytes between tenants and topics."""

import asyncio
from unittest.mock import patch

import pytest

from broker.topic.rates.byte_budget import ByteBudget


async def turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def fill(budget: ByteBudget, tenant: str, topic: str) -> int:
    for _ in range(10_000):
        if budget.has_room(tenant, [topic], 1):
            budget.take(tenant, [topic], 1)
    return budget.of_topic(tenant, topic)


def test_a_topic_gets_an_eighth_and_a_lone_tenant_seven() -> None:
    budget = ByteBudget(8_000)

    assert fill(budget, "shop", "first") == 1_000
    assert all(fill(budget, "shop", str(number)) for number in range(30))
    assert 6_900 < budget.taken_bytes <= 7_000
    assert fill(budget, "bank", "first") >= 125


def test_a_newcomer_gets_an_equal_share_as_the_first_tenant_releases_its_own() -> None:
    budget, held = ByteBudget(900), {"shop": 0, "bank": 0}

    def take_all(tenant: str) -> None:
        while budget.has_room(tenant, (), 1):
            budget.take(tenant, (), 1)
            held[tenant] += 1

    take_all("shop")
    for _ in range(900):
        budget.release("shop", (), 1)
        held["shop"] -= 1
        take_all("shop")
        take_all("bank")

    assert abs(held["shop"] - held["bank"]) <= 2 and held["bank"] >= 298


@pytest.mark.parametrize("has_one_topic", [True, False])
async def test_ten_times_the_waiters_cost_ten_times_as_much(has_one_topic: bool) -> None:
    async def checks_for(waiters: int) -> int:
        budget = ByteBudget(80)

        async def claim(topic: str) -> None:
            async with budget.claim("shop", topic, 100):
                await asyncio.sleep(0)

        with patch.object(budget, "has_room", wraps=budget.has_room) as has_room:
            await asyncio.gather(*(claim("a" if has_one_topic else str(x)) for x in range(waiters)))
        return has_room.call_count

    assert await checks_for(500) <= 10.5 * await checks_for(50)


async def test_a_claim_is_granted_when_another_tenant_makes_room() -> None:
    budget = ByteBudget(80)
    budget.take("bank", ["a"], 70)
    budget.take("shop", ["blocked"], 10)
    claim = budget.claim("shop", "free", 1)
    task = asyncio.ensure_future(claim.__aenter__())
    await turns()
    assert not task.done()

    budget.release("bank", ["a"], 70)
    await turns()

    assert task.done()


def test_only_one_request_per_tenant_exceeds_the_limit() -> None:
    budget = ByteBudget(100)
    budget.take("shop", ["a"], 500)

    assert not budget.has_room("shop", ["b"])
    assert fill(budget, "bank", "a") == 1


def test_a_message_for_several_topics_counts_once_and_only_for_those_that_wait() -> None:
    budget = ByteBudget(80)
    budget.take("shop", ["slow", "fast"], 20)
    budget.release_topic("shop", "fast", 20)

    assert budget.taken_bytes == 20
    assert budget.has_room("shop", ["fast"]) and not budget.has_room("shop", ["fast", "slow"])


async def test_claims_wait_in_order_for_their_own_topic_and_survive_cancelling() -> None:
    budget, order, hold = ByteBudget(80), [], asyncio.Event()

    async def claim(name: str, tenant: str, topic: str, size_bytes: int) -> None:
        async with budget.claim(tenant, topic, size_bytes):
            order.append(name)
            await hold.wait()

    tasks = [asyncio.ensure_future(claim(name, "shop", "full", 20)) for name in "abcd"]
    tasks += [asyncio.ensure_future(claim("e", "shop", "other", 1))]
    tasks += [asyncio.ensure_future(claim("f", "bank", "other", 200))]
    await turns()
    assert order == [*"aef"] and budget.waiting == 3

    tasks[1].cancel()
    hold.set()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert order == [*"aefcd"] and budget.taken_bytes == 0


async def test_a_claim_can_be_cancelled_together_with_the_one_it_waits_for() -> None:
    for is_granted_first in (False, True):
        budget = ByteBudget(10)
        budget.take("shop", ["a"], 8)
        task = asyncio.ensure_future(budget.claim("shop", "a", 8).__aenter__())
        await turns()
        if not is_granted_first:
            task.cancel()
        budget.release("shop", ["a"], 8)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

        assert task.cancelled() and (budget.taken_bytes, budget.waiting) == (0, 0)
