"""Work that continues when its caller is cancelled."""

import asyncio
import gc

import pytest

from magnetar.concurrency.shielded import shielded


async def fail(when: asyncio.Event) -> None:
    await when.wait()
    raise ValueError


async def test_the_caller_gets_the_error():
    (due := asyncio.Event()).set()

    with pytest.raises(ValueError):
        await shielded(fail(due))


@pytest.mark.extended
async def test_an_error_after_the_caller_was_cancelled_is_not_logged():
    logged, due = [], asyncio.Event()
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: logged.append(context))
    task = asyncio.create_task(fail(due))
    shielded(task).cancel()
    await asyncio.sleep(0)

    due.set()
    await asyncio.wait([task])
    assert not task.cancelled()
    del task
    gc.collect()

    assert logged == []
