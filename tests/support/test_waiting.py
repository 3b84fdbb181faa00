"""Both forms of `eventually`. A wait that cannot fail would hide failures of all other tests."""

import asyncio
from functools import partial

import pytest

from tests.support.waiting import WaitTimeout, eventually, eventually_blocking

both_forms = pytest.mark.parametrize(
    "wait", [eventually, partial(asyncio.to_thread, eventually_blocking)], ids=["async", "blocking"]
)


@both_forms
async def test_the_first_true_or_expected_value_is_returned(wait):
    values = iter([None, 0, "first", 1, 0])

    async def next_value():
        return next(values)

    assert await wait(next_value) == "first"
    assert await wait(lambda: next(values), 0) == 0


@both_forms
async def test_a_timeout_names_the_condition_and_its_last_value(wait):
    backlog = [1, 2]
    with pytest.raises(WaitTimeout, match=r"len\(backlog\).*the last value was 2, not 0"):
        await wait(lambda: len(backlog), 0, timeout_s=0)


@both_forms
async def test_an_error_ends_the_wait_unless_it_is_ignored(wait):
    def failing():
        raise TimeoutError("its own")

    with pytest.raises(TimeoutError, match="its own"):
        await wait(failing)
    with pytest.raises(WaitTimeout, match="until it works: the last value was TimeoutError"):
        await wait(failing, what="it works", ignoring=(TimeoutError,), timeout_s=0)


async def test_a_condition_that_hangs_is_ended():
    with pytest.raises(WaitTimeout, match="did not return"):
        await eventually(asyncio.Event().wait, timeout_s=0)
