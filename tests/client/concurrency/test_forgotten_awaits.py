"""The warnings and errors for a forgotten `await`."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from magnetar import Client, InitialPosition
from magnetar.errors import InvalidArgument


@pytest.mark.parametrize("sent", [(b"x",), (b"x", {"a": "b"})])
async def test_a_producer_that_was_not_awaited(client: Client, sent: tuple[Any, ...]) -> None:
    with pytest.raises(InvalidArgument, match=r"await client\.create_producer"):
        client.create_producer("t").send(*sent)


@pytest.mark.parametrize(
    ("opened", "used", "named"),
    [
        (lambda client: client.subscribe("t", "s"), "receive", "subscribe"),
        (lambda client: client.create_reader("t"), "read_next", "create_reader"),
        (lambda client: client.create_puller("t", "s"), "pull", "create_puller"),
        (lambda client: client.create_producer("t"), "send_many", "create_producer"),
    ],
)
async def test_other_parts_that_were_not_awaited(
    client: Client, opened: Callable[[Client], Any], used: str, named: str
) -> None:
    part = opened(client)
    with pytest.raises(AttributeError, match=rf"'{used}'.*`await client\.{named}"):
        getattr(part, used)
    with pytest.raises(InvalidArgument, match="await"):
        async for _ in part:
            pass
    part.close()


async def test_async_with_opens_and_closes(client: Client) -> None:
    async with client.create_producer("t") as producer:
        await producer.send(b"x")
    async with client.subscribe("t", "s", initial_position=InitialPosition.Earliest) as consumer:
        assert (await consumer.receive(5000)).data == b"x"

    assert producer.closed and consumer.closed


async def test_it_is_a_coroutine_to_asyncio(client: Client) -> None:
    task = asyncio.create_task(client.create_producer("t"))
    several = await asyncio.gather(client.create_reader("t"), client.subscribe("t", "s"))
    one = await asyncio.wait_for(client.create_reader("t"), 5)

    assert "create_producer" in repr(task)
    assert [part.closed for part in (await task, *several, one)] == [False] * 4
