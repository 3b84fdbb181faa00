"""Timeouts in a task that was cancelled before. Python 3.11.2 gets these wrong by itself."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import suppress

import pytest

from magnetar.client import Client
from magnetar.concurrency import timeouts
from magnetar.concurrency.timeouts import timeout_after, timeout_at
from magnetar.errors import OperationTimeout

SYSTEM_PYTHON = "/usr/bin/python3"
PROGRAM = """
import asyncio, contextlib, runpy, sys

async def main():
    asyncio.current_task().cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Future()
    with contextlib.suppress(TimeoutError):
        async with runpy.run_path(sys.argv[1])["timeout_after"](0):
            await asyncio.Future()

asyncio.run(main())
"""


def cancel_this_task() -> None:
    task = asyncio.current_task()
    assert task is not None
    task.cancel()


async def survive_a_cancellation() -> None:
    cancel_this_task()
    with suppress(asyncio.CancelledError):
        await asyncio.Future()


async def test_receiving_times_out_after_a_cancellation(client: Client) -> None:
    consumer = await client.subscribe("jobs", "work")

    async def receive() -> None:
        await survive_a_cancellation()
        await consumer.receive(1)

    with pytest.raises(OperationTimeout):
        await asyncio.create_task(receive())


async def test_only_the_timeout_that_expires_raises() -> None:
    async def wait() -> None:
        await survive_a_cancellation()
        async with timeout_at(0):
            with suppress(TimeoutError):
                async with timeout_after(3600):
                    await asyncio.Future()

    with pytest.raises(TimeoutError):
        await asyncio.create_task(wait())


async def test_a_cancellation_at_the_time_of_the_timeout_is_not_lost() -> None:
    async def wait() -> None:
        await survive_a_cancellation()
        async with timeout_after(0) as timeout:
            try:
                await asyncio.Future()
            finally:
                assert timeout.expired()
                asyncio.get_running_loop().call_soon(task.cancel)
                await asyncio.Future()

    task = asyncio.create_task(wait())
    await asyncio.wait([task])

    assert task.cancelled()


def test_a_timeout_works_on_the_python_of_debian_12() -> None:
    version = subprocess.getoutput(f"{SYSTEM_PYTHON} -V")
    if version != "Python 3.11.2":
        pytest.skip("needs Python 3.11.2 as the system's Python")

    subprocess.run([SYSTEM_PYTHON, "-I", "-c", PROGRAM, timeouts.__file__], check=True, timeout=60)
