"""Programs whose tasks are all cancelled while they send and acknowledge."""

import pytest

from magnetar import ConsumerType
from magnetar.sync import Client
from tests.client.programs import run

SENDING = """
import asyncio, os, signal, magnetar

sending = asyncio.Event()

async def work():
    sent = 0
    try:
        async with magnetar.Client() as client:
            async with await client.create_producer("t") as producer:
                while True:
                    producer.send(b"x" * 100)  # so that some are always on their way
                    sent += 1
                    sending.set()
                    await asyncio.sleep(0)
    finally:
        print(sent, flush=True)
"""
RETURNS = """
async def main():
    task = asyncio.create_task(work())
    await sending.wait()
    await asyncio.sleep(0.2)

asyncio.run(main())
"""
SIGTERM = """
async def shut_down(loop):
    tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    loop.stop()

async def terminate():
    await sending.wait()
    os.kill(os.getpid(), signal.SIGTERM)

loop = asyncio.new_event_loop()
loop.add_signal_handler(signal.SIGTERM, lambda: loop.create_task(shut_down(loop)))
tasks = loop.create_task(work()), loop.create_task(terminate())
loop.run_forever()
"""
HANDLING = """
import asyncio, magnetar
from magnetar import InitialPosition

async def work(handled):
    async with magnetar.Client() as client:
        async with await client.subscribe(
            "t", "s", consumer_type=magnetar.ConsumerType.Shared,
            initial_position=InitialPosition.Earliest,
        ) as consumer:
            for _ in range(3):
                consumer.acknowledge(await consumer.receive())
            handled.set()
            await consumer.receive()

async def main():
    handled = asyncio.Event()
    task = asyncio.create_task(work(handled))
    await handled.wait()

asyncio.run(main())
"""


@pytest.mark.extended
@pytest.mark.parametrize("ending", [RETURNS, SIGTERM], ids=["returns", "sigterm"])
def test_it_ends_and_what_it_has_sent_arrives(url: str, ending: str) -> None:
    [sent] = run(SENDING + ending, url)

    with Client(url) as client, client.create_reader("t") as reader:
        read = 0
        while reader.has_message_available():
            read += len(reader.read_many(1000, 5000))
    assert read == int(sent) > 0


@pytest.mark.extended
def test_it_ends_and_what_it_has_acknowledged_does_not_come_again(url: str) -> None:
    with Client(url) as client:
        with client.create_producer("t") as producer:
            producer.send_many([b"1", b"2", b"3", b"4"]).result()

        run(HANDLING, url)

        with client.subscribe("t", "s", consumer_type=ConsumerType.Shared) as consumer:
            assert consumer.receive(5000).data == b"4"


@pytest.mark.extended
def test_a_blocking_program_need_not_close_what_it_has(url: str) -> None:
    with Client(url) as client, client.create_producer("t") as producer:
        producer.send_many([b"1", b"2", b"3"]).result()

    run(
        """
import magnetar.sync
from magnetar import InitialPosition

client = magnetar.sync.Client()
consumer = client.subscribe(
    "t", "s", consumer_type=magnetar.ConsumerType.Shared,
    initial_position=InitialPosition.Earliest)
consumer.acknowledge(consumer.receive())
client.create_producer("t").send_async(b"4", lambda *_: None)
""",
        url,
    )

    with (
        Client(url) as client,
        client.subscribe("t", "s", consumer_type=ConsumerType.Shared) as consumer,
    ):
        assert {consumer.receive(5000).data for _ in range(3)} == {b"2", b"3", b"4"}
