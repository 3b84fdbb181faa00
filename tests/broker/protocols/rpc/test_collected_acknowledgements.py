"""The SDK groups acknowledgements that are not awaited, without delaying other calls."""

import asyncio

import pytest

from magnetar import Client, Consumer, ConsumerType, InitialPosition
from magnetar.receiving.consumer import TopicConsumer
from magnetar.runtime.clock import SystemClock
from tenants.policies import TopicPolicies
from tests.broker.served import served
from tests.broker.world import world
from tests.support.waiting import eventually

MESSAGES = 12
HOUR_MS = 3_600_000
"""So long that whatever waits for the end of it fails its test."""


async def publish(client: Client, count: int = MESSAGES) -> None:
    async with await client.create_producer("orders", batching_enabled=False) as producer:
        for number in range(count):
            producer.send(b"%d" % number)


async def subscribe(client: Client, **options: object) -> Consumer:
    options.setdefault("ack_grouping_time_ms", HOUR_MS)
    return await client.subscribe(
        "orders", "s", initial_position=InitialPosition.Earliest, **options
    )  # type: ignore[arg-type]


async def test_they_go_together_and_at_once_when_one_is_awaited() -> None:
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        await publish(client)
        one = await subscribe(client)
        topic = await broker.node.topic("persistent://public/default/orders")
        subscription = topic.state.subscriptions["s"]

        one.acknowledge(await one.receive(5000))
        await eventually(lambda: subscription.backlog.messages == MESSAGES - 1)
        for _ in range(MESSAGES - 2):
            one.acknowledge(await one.receive(5000))
        last = one.acknowledge(await one.receive(5000))
        assert subscription.backlog.messages == MESSAGES - 1
        async with asyncio.timeout(10):
            await last
        assert subscription.backlog.messages == 0


async def test_any_other_request_to_the_broker_takes_them_along() -> None:
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        await publish(client, 3)
        one = await subscribe(client)
        first, second, third = [await one.receive(5000) for _ in range(3)]
        await one.acknowledge(first)
        one.acknowledge(second)
        one.negative_acknowledge(third, 0)

        assert (await one.receive(5000)).message_id == third.message_id
        topic = await broker.node.topic("persistent://public/default/orders")
        assert topic.state.subscriptions["s"].backlog.messages == 1
        one.acknowledge(third)
        async with asyncio.timeout(10):
            await one.close()
        assert topic.state.subscriptions["s"].backlog.messages == 0


@pytest.mark.parametrize(
    "kind",
    [ConsumerType.Exclusive, ConsumerType.Failover, ConsumerType.Shared, ConsumerType.KeyShared],
)
@pytest.mark.parametrize("most", [1, 3])
async def test_a_consumer_at_its_bound_waits_for_none(kind: ConsumerType, most: int) -> None:
    policies = TopicPolicies(max_unacked_messages_per_consumer=most)
    async with (
        world() as made,
        served(made, policies=policies) as broker,
        Client(broker.url) as client,
    ):
        await publish(client)
        one = await subscribe(client, consumer_type=kind)
        seen = []
        for _ in range(MESSAGES):
            message = await one.receive(5000)
            seen.append(message.data)
            one.acknowledge(message)
        assert seen == [b"%d" % number for number in range(MESSAGES)]


async def test_consumers_at_the_bound_of_their_subscription_wait_for_none() -> None:
    policies = TopicPolicies(max_unacked_messages_per_subscription=2)
    async with (
        world() as made,
        served(made, policies=policies) as broker,
        Client(broker.url) as client,
    ):
        seen: list[bytes] = []

        async def work(one: Consumer) -> None:
            while True:
                message = await one.receive()
                seen.append(message.data)
                one.acknowledge(message)

        several = [await subscribe(client, consumer_type=ConsumerType.Shared) for _ in range(3)]
        tasks = [asyncio.create_task(work(one)) for one in several]
        await publish(client)
        await eventually(lambda: len(seen) == MESSAGES)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class StoppedClock(SystemClock):
    def monotonic_s(self) -> float:
        return 100.0


async def test_with_a_grouping_time_of_zero_none_is_held() -> None:
    async with (
        world() as made,
        served(made) as broker,
        Client(broker.url, clock=StoppedClock()) as client,
    ):
        await publish(client, 2)
        one = await subscribe(client, ack_grouping_time_ms=0)
        topic = await broker.node.topic("persistent://public/default/orders")
        await one.acknowledge(await one.receive(5000))

        one.acknowledge(await one.receive(5000))

        assert isinstance(one, TopicConsumer) and not one._grouper.holds
        await eventually(lambda: topic.state.subscriptions["s"].backlog.messages == 0)
