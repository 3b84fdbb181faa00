"""Failed messages succeed in the end, through back-off, dead letters and redrive.

The back-off of 1, 5 and 30 s is a tenth of that here, and at full length in `make test-all`.
"""

import asyncio
from collections import Counter

import pytest

from magnetar import Consumer, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.runtime.clock import SystemClock
from tests.client.waiting import receive_until
from tests.features.cluster import FeatureCluster, client_of

ORDERS, POISONED, DELIVERIES = 100, 5, 4
BACKOFF_S = (1.0, 5.0, 30.0)
SHRUNK = 10
QUIET_MS = 1_500


async def _fail_some(
    consumer: Consumer, backoff_s: list[float], done: Counter[int]
) -> Counter[int]:
    """Fail every delivery of the poisoned orders, and return how often each was delivered."""
    clock, tries, due_s = SystemClock(), Counter[int](), dict[int, float]()
    async for order in receive_until(
        consumer, lambda: tries.total() >= POISONED * DELIVERIES, QUIET_MS
    ):
        number, now_s = int(order.data), clock.monotonic_s()
        if number % (ORDERS // POISONED) == 0:
            assert now_s >= due_s.get(number, now_s), "redelivered before it was due"
            if tries[number] < len(backoff_s):
                due_s[number] = now_s + backoff_s[tries[number]]
            tries[number] += 1
            consumer.negative_acknowledge(order, reason="refund: the bank says no")
        else:
            done[number] += 1
            await consumer.acknowledge(order)
    return tries


@pytest.mark.extended
async def test_refunds_succeed_in_the_end(cluster: FeatureCluster, topic: str) -> None:
    backoff_s = [one / (SHRUNK if cluster.in_process else 1) for one in BACKOFF_S]
    done: Counter[int] = Counter()
    async with client_of(cluster) as client:

        async def subscribed() -> Consumer:
            return await client.subscribe(
                topic,
                "refunds",
                consumer_type=ConsumerType.Shared,
                initial_position=InitialPosition.Earliest,
                redelivery_backoff=backoff_s,
                dead_letter_policy=DeadLetterPolicy(max_deliveries=DELIVERIES),
            )

        consumer = await subscribed()
        producer = await client.create_producer(topic)
        await (await producer.send_many([b"%d" % number for number in range(ORDERS)]))
        tries = await _fail_some(consumer, backoff_s, done)
        given_up = set(tries)
        dead = await client.create_reader(f"{topic}-refunds-dead", InitialPosition.Earliest)
        letters = []
        while len(letters) < POISONED or await dead.has_message_available():
            letters += await dead.read_many(timeout_millis=30_000)

        report = await client.redrive(f"{topic}-refunds-dead")
        async for order in receive_until(consumer, lambda: len(done) == ORDERS, QUIET_MS):
            done[int(order.data)] += 1
            await consumer.acknowledge(order)

    assert given_up == set(range(0, ORDERS, ORDERS // POISONED))
    assert set(tries.values()) == {DELIVERIES}
    assert {int(letter.data) for letter in letters} == given_up
    assert {letter.properties["dead_letter.reason"] for letter in letters} == {
        "refund: the bank says no"
    }
    assert report.moved == POISONED
    assert done == Counter(range(ORDERS))


async def test_a_poison_message_does_not_hold_up_the_others(
    cluster: FeatureCluster, topic: str
) -> None:
    async with client_of(cluster) as client:
        consumer = await client.subscribe(
            topic,
            "s",
            consumer_type=ConsumerType.KeyShared,
            initial_position=InitialPosition.Earliest,
            redelivery_backoff=[60],
        )
        producer = await client.create_producer(topic)
        for number in range(50):
            producer.send(b"%d" % number, partition_key=f"key-{number % 5}")
        await producer.flush()

        received = []
        async with asyncio.timeout(30):
            while len(received) < 41:
                message = await consumer.receive()
                number = int(message.data)
                received.append(number)
                if number == 0:
                    consumer.negative_acknowledge(message)
                else:
                    await consumer.acknowledge(message)

    assert sorted(received) == [0, *(one for one in range(50) if one % 5)]
