"""After a seek, the prefetch window is small, and grows with what the application takes."""

import asyncio

import pytest

import magnetar
from magnetar import BatchReceivePolicy, InitialPosition
from magnetar.sync import Client

COUNT = 3_000


def _fill(client: Client) -> None:
    with client.create_producer("t", batching_max_allowed_size_in_bytes=10_000) as producer:
        producer.send_many([b"%04d" % number * 250 for number in range(COUNT)]).result()


@pytest.mark.parametrize("is_reader", [True, False])
def test_little_is_prefetched_after_a_seek_and_a_long_read_gets_the_whole_window(
    url: str, is_reader: bool
) -> None:
    with Client(url) as client:
        _fill(client)
        one = client.create_reader("t") if is_reader else client.subscribe("t", "s")
        receive = one.read_next if is_reader else one.receive
        queue = (one._reader if is_reader else one._consumer)._queue

        one.seek(InitialPosition.Earliest)
        assert receive(5_000).data.startswith(b"0000")
        assert queue._window < 100

        assert [int(receive(5_000).data[:4]) for _ in range(1, COUNT)] == [*range(1, COUNT)]
        assert queue._window > 7_000


@pytest.mark.parametrize("partitions", [0, 2])
def test_a_batch_is_complete_after_a_seek(url: str, partitions: int) -> None:
    with Client(url) as client:
        client.admin.topics.create("t", partitions=partitions)
        consumer = client.subscribe("t", "s")
        consumer.last_message_ids()
        for _ in range(2):  # the first seek finds the permits of the whole window at the broker
            _fill(client)
            consumer.seek(InitialPosition.Earliest)
            consumer.receive(5_000)
        consumer.seek(InitialPosition.Earliest)

        assert len(consumer.batch_receive(BatchReceivePolicy(500, 0, 20_000))) == 500


def test_a_window_that_the_application_has_chosen_stays(url: str) -> None:
    with Client(url) as client, client.create_reader("t", receiver_queue_size=500) as reader:
        reader.seek(InitialPosition.Earliest)

        assert reader._reader._queue._window == 500


@pytest.mark.parametrize("partitions", [0, 1])
async def test_a_batch_that_waits_during_a_seek_is_complete(url: str, partitions: int) -> None:
    async with magnetar.Client(url) as client:
        await client.admin.topics.create("t", partitions=partitions)
        producer = await client.create_producer("t", batching_max_allowed_size_in_bytes=10_000)
        await producer.send_many([bytes(1_000)] * 3 * COUNT)
        consumer = await client.subscribe("t", "s")
        for _ in range(2 * COUNT):
            await consumer.receive(5_000)
        waiting = asyncio.create_task(consumer.batch_receive(BatchReceivePolicy(2 * COUNT, 0, 0)))
        await consumer.last_message_ids()
        assert not waiting.done()

        await consumer.seek(InitialPosition.Earliest)

        assert len(await asyncio.wait_for(waiting, 10)) > COUNT
