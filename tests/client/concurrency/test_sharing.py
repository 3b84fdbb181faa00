"""Shared calls, and the soft limit on concurrent work."""

import asyncio

import pytest

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.concurrency.soft_limit import SoftLimit


class Server:
    def __init__(self) -> None:
        self.responses: list[asyncio.Future] = []

    async def call(self):
        self.responses.append(asyncio.get_running_loop().create_future())
        return await self.responses[-1]


async def turns() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def started(call) -> asyncio.Task:
    task = asyncio.create_task(call)
    await turns()
    return task


async def test_callers_share_an_error_and_the_next_caller_tries_again():
    server, calls = Server(), SharedCalls()
    callers = [await started(calls.join("key", server.call)) for _ in range(3)]
    server.responses[0].set_exception(OSError())
    for caller in callers:
        with pytest.raises(OSError):
            await caller

    later = await started(calls.join("key", server.call))
    server.responses[1].set_result("up")
    assert await later == "up"


async def test_callers_that_came_during_a_call_share_the_next_one():
    server, calls = Server(), SharedCalls()
    callers = [await started(calls.join_next("key", server.call)) for _ in range(3)]
    server.responses[0].set_result("old")
    await turns()
    server.responses[1].set_result("new")

    assert await asyncio.gather(*callers) == ["old", "new", "new"]


async def test_a_call_is_cancelled_only_with_its_last_caller():
    server, calls = Server(), SharedCalls()
    first, second = [await started(calls.join("key", server.call)) for _ in range(2)]
    waiting = await started(calls.join_next("key", server.call))
    for caller in (first, second):
        assert not server.responses[0].cancelled()
        caller.cancel()
        await turns()

    assert server.responses[0].cancelled()
    server.responses[1].set_result("own")
    assert await waiting == "own"


@pytest.mark.parametrize(("max_hold_s", "admitted"), [(3_600, 2), (0, 3)])
async def test_work_that_hangs_holds_its_permit_only_for_a_time(max_hold_s, admitted):
    server, limit = Server(), SoftLimit(2, max_hold_s)

    async def work():
        async with limit.permit():
            await server.call()

    tasks = [await started(work()) for _ in range(3)]
    assert len(server.responses) == admitted
    for number in range(3):
        server.responses[number].set_result(None)
        await turns()
    await asyncio.gather(*tasks)
    assert limit._permits._value == 2
