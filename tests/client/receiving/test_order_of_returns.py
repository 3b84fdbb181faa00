"""Neither prefetched messages nor those in transit overtake one that goes back to the broker."""

from contextlib import asynccontextmanager

import pytest

from magnetar import Client, ConsumerType, DeadLetterPolicy
from magnetar.receiving.unconfirmed_returns import ALL_KEYS, UnconfirmedReturns
from tests.client.resizing.keyed import WAIT_MS, running_cluster
from tests.support.connection_settings import change_connection_settings
from tests.support.long_link import LongLink
from tests.support.waiting import eventually

COUNT = 30
KEY_SHARED = {"consumer_type": ConsumerType.KeyShared}
ORDERED = [KEY_SHARED, {"consumer_type": ConsumerType.Failover, "hold_failed_keys": True}]


@asynccontextmanager
async def near_and_far():
    link = LongLink(round_trip_s=0.1)
    async with (
        running_cluster(1) as cluster,
        link.port_to(cluster.nodes[0].address.port) as port,
        Client(f"magnetar://127.0.0.1:{port}") as far,
    ):
        change_connection_settings(far, only_listed=True)
        yield cluster.client, far


async def after_a_return(near, consumer, send_back):
    """Send the first message back while more arrive, and return the numbers received then."""
    producer = await near.create_producer("t")
    await producer.send(b"0", partition_key="a")
    await send_back(await consumer.receive(WAIT_MS))
    for number in range(1, COUNT):
        await producer.send(b"%d" % number, partition_key="a")
        await near._connections.clock.sleep(0.01)
    numbers = []
    while not numbers or len(numbers) < COUNT - (0 not in numbers):
        message = await consumer.receive(WAIT_MS)
        numbers.append(int(message.data))
        consumer.acknowledge(message)
    return numbers


@pytest.mark.extended
@pytest.mark.parametrize("options", ORDERED)
async def test_a_key_stays_in_order_after_a_dead_letter(options):
    async with near_and_far() as (near, far):
        consumer = await far.subscribe("t", "s", dead_letter_policy=DeadLetterPolicy(1), **options)

        async def fail(message):
            consumer.negative_acknowledge(message)

        for _ in range(2):  # the first dead letter is slow, because it creates its topic
            assert await after_a_return(near, consumer, fail) == list(range(1, COUNT))


@pytest.mark.extended
async def test_a_key_stays_in_order_after_the_failure_of_a_message_that_is_acknowledged():
    """After a broker has failed, a message is repeated while its acknowledgement is sent again."""
    async with near_and_far() as (near, far):
        consumer = await far.subscribe("t", "s", **KEY_SHARED)

        async def fail(message):
            await consumer.acknowledge(message.message_id)
            consumer.negative_acknowledge(message)

        assert await after_a_return(near, consumer, fail) == list(range(1, COUNT))


@pytest.mark.extended
@pytest.mark.parametrize("options", [*ORDERED, {}])
async def test_messages_in_transit_stay_behind_one_that_is_given_back(options):
    async with near_and_far() as (near, far):
        consumer = await far.subscribe("t", "s", **options)

        async def give_back(message):
            consumer.give_back([message])

        assert await after_a_return(near, consumer, give_back) == list(range(COUNT))


@pytest.mark.parametrize("options", [*ORDERED, {}, {**KEY_SHARED, "hold_failed_keys": False}])
async def test_prefetched_messages_stay_behind_one_that_is_given_back(options):
    async with running_cluster(1) as cluster:
        consumer = await cluster.client.subscribe("t", "s", **options)
        async with await cluster.client.create_producer("t") as producer:
            for number in range(5):
                producer.send(b"%d" % number, partition_key="a")
        await eventually(lambda: consumer.ready_messages, 5)

        consumer.give_back([await consumer.receive(WAIT_MS)])

        again = [await consumer.receive(WAIT_MS) for _ in range(5)]
        assert [(int(x.data), x.redelivery_count) for x in again] == [(n, 0) for n in range(5)]


async def test_a_key_stays_in_order_after_a_failure_that_is_reported_by_id():
    async with running_cluster(1) as cluster:
        consumer = await cluster.client.subscribe("t", "s", **KEY_SHARED)
        async with await cluster.client.create_producer("t") as producer:
            for key in "aab":
                producer.send(key.encode(), partition_key=key)
        await eventually(lambda: consumer.ready_messages, 3)

        consumer.negative_acknowledge((await consumer.receive(WAIT_MS)).message_id, 3_600)

        assert (await consumer.receive(WAIT_MS)).data == b"b"


def test_a_later_message_is_refused_until_the_return_is_confirmed():
    returns = UnconfirmedReturns()
    returns.add("a", (1, 0, 1))
    returns.sent(5)

    assert not any(returns.refuses(key, (1, 0, 4)) for key in ("b", None))
    assert not any(returns.refuses("a", (1, 0, index)) for index in (0, 1))
    returns.confirmed(4)
    assert returns
    returns.confirmed(5)
    assert not returns.refuses("a", (1, 0, 3))


@pytest.mark.parametrize("held", ["a", ALL_KEYS])
def test_a_refused_message_is_a_return_of_its_own(held):
    returns = UnconfirmedReturns()
    returns.add(held, (1, 0, 0))
    returns.sent(5)
    assert returns.refuses("a", (1, 1, 0))
    returns.sent(6)
    returns.confirmed(5)

    assert returns.refuses("a", (1, 2, 0))
    assert returns.refuses("b", (1, 3, 0)) is (held is ALL_KEYS)
    assert not returns.refuses("a", (1, 1, 0))
