"""A wait ends when all earlier futures are done, whatever happens to later ones."""

import asyncio
from itertools import permutations

import pytest

from serverlib.pending_futures import PendingFutures


async def run_callbacks():
    for _ in range(3):
        await asyncio.sleep(0)


async def with_a_wait_after_each(count):
    pending, futures, waits = PendingFutures(), [asyncio.Future() for _ in range(count)], []
    for future in futures:
        pending.add(future)
        waits.append(asyncio.create_task(pending.wait()))
        await run_callbacks()
    return pending, futures, waits


@pytest.mark.parametrize("order", [*permutations(range(3))])
async def test_a_wait_ends_with_the_last_of_the_earlier_futures(order):
    pending, futures, waits = await with_a_wait_after_each(3)

    for index in order:
        futures[index].set_result(None)
        await run_callbacks()
        done = [one.done() for one in futures]
        assert [one.done() for one in waits] == [all(done[:end]) for end in (1, 2, 3)]
        assert len(pending) == done.count(False)
    await pending.wait()


async def test_cancelling_a_wait_affects_no_other_wait():
    _, futures, waits = await with_a_wait_after_each(2)
    futures[1].set_result(None)
    await run_callbacks()

    futures[0].set_result(None)
    waits[0].cancel()
    await run_callbacks()

    assert waits[0].cancelled()
    assert waits[1].result() is None


async def test_failed_and_cancelled_futures_end_a_wait_without_an_error():
    pending, futures, waits = await with_a_wait_after_each(2)

    futures[0].set_exception(error := OSError())
    pending.cancel()
    await run_callbacks()

    assert [one.result() for one in waits] == [None, None]
    assert (futures[0].exception(), futures[1].cancelled()) == (error, True)
