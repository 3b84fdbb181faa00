"""A dead letter that fails again keeps its first origin, and can be redriven there."""

import asyncio

import pytest

from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.dead_letter import MAX_LEVELS, DeadLetter, with_dead_letter, without_dead_letter
from tests.broker.served import served
from tests.broker.world import world
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

FIRST, SECOND = "orders-billing-dead", "orders-billing-dead-triage-dead"
ORDERS = "persistent://public/default/orders"


async def fail(
    client: Client, topic: str, subscription: str, reason: str, target: str | None = None
) -> None:
    async with await client.subscribe(
        topic,
        subscription,
        consumer_type=ConsumerType.Shared,
        initial_position=InitialPosition.Earliest,
        dead_letter_policy=DeadLetterPolicy(1, target),
    ) as consumer:
        consumer.negative_acknowledge(await consumer.receive(5_000), reason=reason)


async def letters(client: Client, topic: str, count: int) -> list[dict[str, str]]:
    async with (
        asyncio.timeout(10),
        await client.create_reader(topic, InitialPosition.Earliest) as reader,
    ):
        return [(await reader.read_next()).properties for _ in range(count)]


async def redriven(client: Client, topic: str, subscription: str) -> dict[str, str]:
    async with await client.subscribe(
        topic, subscription, consumer_type=ConsumerType.Shared
    ) as consumer:
        message = await consumer.receive(5_000)
        await consumer.acknowledge(message)
        return message.properties


async def test_it_goes_back_level_by_level() -> None:
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        async with await client.create_producer("orders") as producer:
            await producer.send(b"order 17", {"color": "red"})
        await fail(client, "orders", "billing", "no such customer")
        (before,) = await letters(client, FIRST, 1)
        await fail(client, FIRST, "triage", "database is down")

        (letter,) = await letters(client, SECOND, 1)
        assert letter["dead_letter.reason"] == "database is down"
        assert letter["dead_letter.before.reason"] == "no such customer"
        assert letter["dead_letter.before.topic"] == ORDERS

        assert (await client.redrive(SECOND)).moved == 1
        back = await redriven(client, FIRST, "triage")
        assert back.pop("redriven.count") == "1"
        assert back.pop("redriven.from")
        assert back == before
        assert (await client.redrive(FIRST)).targets == {ORDERS: 1}
        last = await redriven(client, "orders", "billing")
        assert (last["color"], last["redriven.count"]) == ("red", "1")
        assert DeadLetter.of(last) is None


@pytest.mark.extended
@pytest.mark.parametrize(
    "steps",
    [
        [("orders", "s", None), ("orders-s-dead", "s", None), ("orders-s-dead-s-dead", "s", None)],
        [("orders", "a", "x"), ("x", "b", "y"), ("y", "a", "x"), ("x", "b", "y")],
        [(f"t{number}", "s", f"t{number + 1}") for number in range(MAX_LEVELS + 1)],
    ],
    ids=["ever new topics", "circle", "long chain"],
)
async def test_one_that_fails_everywhere_comes_to_rest(steps) -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        async with await client.create_producer(steps[0][0]) as producer:
            await producer.send(b"order 17")
        for topic, subscription, target in steps:
            await fail(client, topic, subscription, "bad", target)

        async def outcome():
            stats = await client.admin.topics.stats(topic)
            backlog = (await client.admin.subscriptions.stats(topic, subscription)).backlog_messages
            return (
                "stays"
                if "could loop forever" in str(stats.blocked)
                else ""
                if backlog
                else "moved"
            )

        await eventually(outcome)
        assert await outcome() == "stays"
        assert (await client.admin.subscriptions.stats(topic, subscription)).backlog_messages == 1


def given_up(number: int) -> dict[str, str]:
    topic = f"persistent://public/default/t{number}"
    return DeadLetter(topic, "s", "", 1, str(number), 0, 0, "", 0).properties()


def test_one_that_goes_around_in_a_circle_does_not_grow_for_ever() -> None:
    properties = {"color": "red"}
    for number in range(100):
        properties = with_dead_letter(properties, given_up(number))

    reasons = [value for key, value in properties.items() if key.endswith("reason")]
    assert sorted(map(int, reasons)) == [0, *range(101 - MAX_LEVELS, 100)]
    assert without_dead_letter(properties, "t0") == {"color": "red"}


def test_one_that_goes_elsewhere_is_as_its_producer_sent_it() -> None:
    properties = with_dead_letter(with_dead_letter({"color": "red"}, given_up(1)), given_up(2))

    assert without_dead_letter(properties, "elsewhere") == {"color": "red"}
    assert without_dead_letter(properties, "t2-partition-3") == with_dead_letter(
        {"color": "red"}, given_up(1)
    )
