"""Tells whether the current task is being cancelled."""

import asyncio


def cancellations() -> int:
    """Return the current task's count of cancellations.

    A task may continue with a count above zero. It is being cancelled only if the count has grown.
    """
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
