"""`retried` pauses on the injected clock, and ends with the call's own error."""

import asyncio

import pytest

from serverlib.retries import retried


class Failing:
    """A call that raises the errors in turn, and the clock that it is retried on."""

    def __init__(self, *errors: BaseException) -> None:
        self.errors = [*errors]
        self.pauses_s: list[float] = []

    def monotonic_s(self) -> float:
        return sum(self.pauses_s)

    async def sleep(self, seconds: float) -> None:
        self.pauses_s.append(seconds)

    async def call(self) -> str:
        if self.errors:
            raise self.errors.pop(0)
        return "done"

    async def run(self, **options) -> str:
        def should_retry(error: BaseException) -> bool:
            return not isinstance(error, KeyError)

        return await retried(lambda: self.call(), should_retry, self, first_s=1, max_s=5, **options)


async def test_pauses_double_up_to_their_maximum() -> None:
    failing, seen = Failing(*map(OSError, "abcde")), []

    async def note(error: BaseException) -> None:
        seen.append(str(error))

    assert await failing.run(before_pause=note) == "done"
    assert failing.pauses_s == [1, 2, 4, 5, 5]
    assert seen == [*"abcde"]


async def test_the_last_error_is_raised_at_the_time_limit() -> None:
    with pytest.raises(OSError, match="c"):
        await Failing(*map(OSError, "abcde")).run(limit_s=3)


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
async def test_other_errors_and_a_cancellation_pass_through(error: type[BaseException]) -> None:
    failing = Failing(OSError(), error())

    with pytest.raises(error):
        await failing.run()
    assert failing.pauses_s == [1]
