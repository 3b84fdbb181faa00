"""Clients and the event loops that they are used in."""

import asyncio

import pytest

from magnetar.client import Client
from tests.client.memory_broker import MemoryCluster
from tests.client.programs import run

KEPT = """
import asyncio, magnetar
from magnetar.errors import AlreadyClosed, WrongEventLoop

async def first():
    global client, producer, consumer, reader
    # No timeout ends within the test, so a call that waits for the other event loop hangs.
    client = magnetar.Client(operation_timeout_seconds=3600)
    producer = await client.create_producer("t", send_timeout_millis=3_600_000)
    consumer = await client.subscribe("t", "s", initial_position=magnetar.InitialPosition.Earliest)
    reader = await client.create_reader("t")
    await producer.send(b"x")

def ended(*calls):
    async def check():
        for call in calls:
            try:
                async with asyncio.timeout(30):
                    await call()
            except (AlreadyClosed, WrongEventLoop) as error:
                print(type(error).__name__)
            else:
                raise AssertionError(call)
    return check()
"""
SECOND_RUN = """
asyncio.run(first())
asyncio.run(ended(
    lambda: producer.send(b"x"), lambda: consumer.last_message_id(),
    lambda: client.create_producer("t"), lambda: client.admin.topics.list("public/default")))

async def close():
    for one in (producer, consumer, reader, client):
        async with asyncio.timeout(30):
            await one.close()

asyncio.run(close())
"""
OTHER_THREAD = """
async def main():
    await first()
    await asyncio.to_thread(asyncio.run, ended(
        lambda: producer.send(b"x"), lambda: producer.flush(), lambda: producer.close(),
        lambda: consumer.seek(1), lambda: client.create_reader("t"), lambda: client.close()))
    await producer.send(b"y")
    await client.close()

asyncio.run(main())
"""
NOTEBOOK = """
import asyncio, magnetar.sync

async def cell():
    with magnetar.sync.Client() as client, client.create_producer("t") as producer:
        return producer.send(b"x")

print(asyncio.run(cell()))
"""


@pytest.mark.extended
def test_what_is_kept_for_a_second_run_says_so(url: str) -> None:
    assert run(KEPT + SECOND_RUN, url) == ["AlreadyClosed"] + ["WrongEventLoop"] * 3


@pytest.mark.extended
def test_another_thread_gets_an_error(url: str) -> None:
    assert run(KEPT + OTHER_THREAD, url) == ["WrongEventLoop"] * 6


async def test_a_closed_client_leaves_no_calls_to_the_next_event_loop(
    cluster: MemoryCluster,
) -> None:
    async with Client(cluster.url) as client:
        for _ in range(20):
            await client.create_reader("t")

    assert not [task for task in asyncio.all_tasks() if "_AioCall" in task.get_coro().__qualname__]


@pytest.mark.extended
def test_the_blocking_client_works_within_a_running_loop(url: str) -> None:
    """As in a notebook."""
    assert len(run(NOTEBOOK, url)) == 1
