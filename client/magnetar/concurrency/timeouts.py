"""`asyncio.timeout` and `asyncio.timeout_at`, corrected for Python 3.11.0 to 3.11.2.

There they raise CancelledError instead of TimeoutError in a task that was cancelled before, for
example by a `TaskGroup` whose error it has caught. Debian 12 has Python 3.11.2.
"""

from __future__ import annotations

import asyncio
import sys
from types import TracebackType


class _Timeout(asyncio.Timeout):  # type: ignore[misc]  # only type checkers treat it as final
    """A timeout that disregards the cancellations from before its block."""

    async def __aenter__(self) -> asyncio.Timeout:
        self._cancellations_before = cancellations()
        return await super().__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await super().__aexit__(kind, error, traceback)
        is_interrupted = kind is asyncio.CancelledError and self.expired()
        if is_interrupted and cancellations() <= self._cancellations_before:
            raise TimeoutError from error


_TIMEOUT = _Timeout if sys.version_info < (3, 11, 3) else asyncio.Timeout


def timeout_after(delay_s: float | None) -> asyncio.Timeout:
    """Return a context manager that raises TimeoutError after the delay, or never for None."""
    return _TIMEOUT(None if delay_s is None else asyncio.get_running_loop().time() + delay_s)


def timeout_at(deadline_s: float | None) -> asyncio.Timeout:
    """Return a context manager that raises TimeoutError at a time of the event loop's clock."""
    return _TIMEOUT(deadline_s)


def cancellations() -> int:
    """Return the current task's count of cancellations.

    A task may continue with a count above zero. It is being cancelled only if the count has grown.
    """
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
