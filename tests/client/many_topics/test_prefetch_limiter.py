"""A small receive queue limits the prefetch over all partitions together."""

import pytest

from magnetar import Client, Consumer, ConsumerType, InitialPosition
from tests.client.partitioned import Place, data, place, received
from tests.support.long_link import LongLink
from tests.support.waiting import eventually

PARTITIONS = 10
JOBS = [b"%d" % number for number in range(30)]


async def workers(client: Client, queue_size: int = 1) -> Consumer:
    return await client.subscribe(
        "jobs",
        "s",
        consumer_type=ConsumerType.Shared,
        receiver_queue_size=queue_size,
        initial_position=InitialPosition.Earliest,
    )


async def publish(made: Place) -> None:
    await made.create("jobs", PARTITIONS)
    producer = await made.client.create_producer("jobs", batching_enabled=False)
    for job in JOBS:
        producer.send(job, partition_key=job.decode())
    await producer.flush()


async def out(made: Place) -> int:
    """Messages that the consumers have, as the broker sees it."""
    found = 0
    for number in range(PARTITIONS):
        name = f"persistent://public/default/jobs-partition-{number}"
        topic = await made.broker.node.topic(name)
        found += topic.state.subscriptions["s"].view.messages_in_flight
    return found


@pytest.mark.extended
async def test_one_job_waits_and_the_rest_is_for_others() -> None:
    async with place() as made, Client(made.broker.url) as other:
        await publish(made)
        first = await workers(made.client)
        await eventually(lambda: out(made), 1, timeout_s=5)

        second = await workers(other)
        rest = await received(second, len(JOBS) - 1)

        assert len(set(data(rest))) == len(JOBS) - 1
        assert {message.redelivery_count for message in rest} == {0}
        [own] = await received(first, 1)
        assert {own.data, *data(rest)} == set(JOBS)


@pytest.mark.extended
async def test_a_small_queue_gets_everything_in_the_end() -> None:
    for queue_size in (1, 3, 9):
        async with place() as made:
            await publish(made)
            consumer = await workers(made.client, queue_size)
            found = []
            for _ in JOBS:
                message = await consumer.receive(5_000)
                found.append(message.data)
                await consumer.acknowledge(message)
            assert sorted(found) == sorted(JOBS)


@pytest.mark.extended
async def test_a_quiet_partition_is_polled_though_others_had_more() -> None:
    async with place() as made:
        await made.create("jobs", PARTITIONS)
        consumer = await workers(made.client)
        producer = await made.client.create_producer("jobs", batching_enabled=False)
        for number in range(3 * PARTITIONS):  # in turn to each partition
            await producer.send(b"%d" % number)
            message = await consumer.receive(5_000)
            assert message.data == b"%d" % number
            consumer.acknowledge(message)


@pytest.mark.extended
async def test_a_job_that_waited_when_its_link_was_cut_comes_again() -> None:
    link = LongLink()
    async with (
        place() as made,
        link.port_to(int(made.broker.url.rpartition(":")[2])) as port,
        Client(f"magnetar://127.0.0.1:{port}") as client,
    ):
        await made.create("jobs", PARTITIONS)
        producer = await made.client.create_producer("jobs", batching_enabled=False)
        await producer.send_many(JOBS)  # in turn to each partition
        consumer = await workers(client)
        await eventually(lambda: out(made), 1)

        link.cut()
        await eventually(lambda: out(made), 0)
        link.heal()

        assert sorted(data(await received(consumer, len(JOBS)))) == sorted(JOBS)
