"""Later messages of a key wait for its failed message, even if they were prefetched."""

from typing import Any

import pytest

from magnetar import Client, Consumer, ConsumerType, InitialPosition
from magnetar.entry import Columns, encode_batch
from tests.client.memory_broker import MemoryCluster
from tests.client.waiting import drain_group
from tests.support.waiting import eventually

EARLIEST = InitialPosition.Earliest
KEYS = "abc"


async def publish(client: Client, count: int, batching: bool) -> None:
    """Message n has the key of its letter."""
    async with await client.create_producer("t", batching_enabled=batching) as producer:
        for number in range(count):
            key = KEYS[number % len(KEYS)]
            producer.send(f"{key}{number // len(KEYS)}".encode(), ordering_key=key)


async def subscribe(client: Client, name: str = "s", **options: Any) -> Consumer:
    return await client.subscribe(
        "t",
        name,
        initial_position=EARLIEST,
        redelivery_backoff=[60],
        **{"consumer_type": ConsumerType.KeyShared, **options},
    )


async def drain(consumer: Consumer, expected: int) -> list[str]:
    (received,) = await drain_group([consumer], expected, quiet_ms=250)
    return [message.data.decode() for message in received]


def of(key: str, numbers: range) -> list[str]:
    return [f"{key}{number}" for number in numbers]


@pytest.mark.parametrize("batching", [True, False])
async def test_the_key_waits_and_the_others_do_not(
    client: Client, cluster: MemoryCluster, batching: bool
) -> None:
    await publish(client, 30, batching)
    consumer = await subscribe(client)
    failed = await consumer.receive(5000)
    consumer.negative_acknowledge(failed)

    others = await drain(consumer, 20)
    cluster.topic("t").subscriptions["s"].release()
    rest = await drain(consumer, 10)

    assert failed.data == b"a0"
    assert [name for name in others if name[0] == "b"] == of("b", range(10))
    assert [name for name in others if name[0] == "c"] == of("c", range(10))
    assert len(others) == 20
    assert rest == of("a", range(10))


async def test_what_was_given_back_for_its_key_counts_no_delivery(
    client: Client, cluster: MemoryCluster
) -> None:
    await publish(client, 30, True)
    consumer = await subscribe(client)
    consumer.negative_acknowledge(await consumer.receive(5000))
    await drain(consumer, 20)
    cluster.topic("t").subscriptions["s"].release()

    again = [await consumer.receive(5000)]
    await consumer.acknowledge(again[0])
    again += [await consumer.receive(5000) for _ in range(9)]

    assert [message.redelivery_count for message in again] == [1] + [0] * 9


@pytest.mark.extended
async def test_it_fails_again_and_the_key_waits_again(
    client: Client, cluster: MemoryCluster
) -> None:
    await publish(client, 30, True)
    consumer = await subscribe(client)
    for count in range(4):
        message = await consumer.receive(5000)
        assert (message.data, message.redelivery_count) == (b"a0", count)
        consumer.negative_acknowledge(message)
        others = await drain(consumer, 0 if count else 20)
        assert [name for name in others if name[0] == "a"] == []
        await eventually(lambda: bool(cluster.topic("t").subscriptions["s"].delayed))
        cluster.topic("t").subscriptions["s"].release()

    assert await drain(consumer, 10) == of("a", range(10))


async def test_two_failures_of_a_key_come_back_in_order(
    client: Client, cluster: MemoryCluster
) -> None:
    await publish(client, 30, True)
    consumer = await subscribe(client)
    messages = [await consumer.receive(5000) for _ in range(4)]  # a0 b0 c0 a1
    consumer.negative_acknowledge(messages[3])
    consumer.negative_acknowledge(messages[0])
    await consumer.acknowledge_many(messages[1:3])
    assert [name for name in await drain(consumer, 18) if name[0] == "a"] == []
    cluster.topic("t").subscriptions["s"].release()

    assert await drain(consumer, 10) == of("a", range(10))


async def test_what_was_under_way_when_it_failed_comes_behind_it(
    client: Client, cluster: MemoryCluster
) -> None:
    await publish(client, 1, True)
    consumer = await subscribe(client)
    failed = await consumer.receive(5000)
    # The broker sends these before it hears of the failure.
    cluster.topic("t").append(
        encode_batch(
            "p",
            0,
            [b"b0", b"a1", b"a2"],
            publish_time_ms=1,
            columns=Columns(ordering_keys=["b", "a", "a"]),
        )
    )
    consumer.negative_acknowledge(failed)

    others = await drain(consumer, 1)
    cluster.topic("t").subscriptions["s"].release()

    assert others == ["b0"]
    assert await drain(consumer, 3) == ["a0", "a1", "a2"]


async def test_by_choice_without_or_with_another_type(client: Client) -> None:
    await publish(client, 30, True)
    passing = await subscribe(client, hold_failed_keys=False)
    holding = await subscribe(
        client, "other", consumer_type=ConsumerType.Exclusive, hold_failed_keys=True
    )

    passing.negative_acknowledge(await passing.receive(5000))
    holding.negative_acknowledge(await holding.receive(5000))

    assert len(await drain(passing, 29)) == 29
    assert len(await drain(holding, 20)) == 20


async def test_a_lost_link_and_a_seek_forget_what_was_held(
    client: Client, cluster: MemoryCluster
) -> None:
    await publish(client, 30, True)
    consumer = await subscribe(client)
    consumer.negative_acknowledge(await consumer.receive(5000))
    await consumer.seek(EARLIEST)
    assert len(await drain(consumer, 30)) == 30

    await consumer.seek(EARLIEST)
    for _ in range(3):
        message = await consumer.receive(5000)
        consumer.negative_acknowledge(message, 0)
        cluster.drop_links()
    assert len(await drain(consumer, 30)) == 30
