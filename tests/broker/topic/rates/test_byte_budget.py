"""The division of pending bytes between tenants and topics."""

import asyncio

from broker.topic.rates.byte_budget import ByteBudget


async def turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def fill(budget: ByteBudget, tenant: str, topic: str) -> int:
    for _ in range(10_000):
        if budget.has_room(tenant, [topic], 1):
            budget.take(tenant, [topic], 1)
    return budget.of_topic(tenant, topic)


def test_a_topic_gets_an_eighth_and_a_tenant_half() -> None:
    budget = ByteBudget(8_000)

    assert fill(budget, "shop", "first") == 1_000
    assert all(fill(budget, "shop", str(number)) for number in range(20))
    assert 3_900 < budget.taken_bytes <= 4_000
    assert fill(budget, "bank", "first") >= 500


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
