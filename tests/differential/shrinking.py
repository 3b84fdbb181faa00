"""Removes the steps that a difference does not need."""

from collections.abc import Awaitable, Callable

from tests.differential.subject import Step


async def shrink(
    steps: list[Step], differs: Callable[[list[Step]], Awaitable[bool]], max_runs: int = 80
) -> list[Step]:
    """Return a sublist that still differs in its last step, by removing ever smaller ranges."""
    *before, last = steps
    size, runs = len(before), 0
    while size:
        for end in range(len(before), 0, -size):
            fewer = before[: max(end - size, 0)] + before[end:]
            if (runs := runs + 1) > max_runs:
                return [*before, last]
            if await differs([*fewer, last]):
                before = fewer
        size = min(size // 2, len(before))
    return [*before, last]
