"""Sends the requests of concurrent callers in one call, and gives each caller its own result."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Final

from magnetar.errors import ConnectionFailed

LINGER_S: Final = 0.01
"""How long a batch waits for more requests, if another batch with its key is in flight."""


class _Batch[Request, Result]:
    task: asyncio.Task[None]

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.results: dict[int, asyncio.Future[Result]] = {}
        """The results for which callers still wait, by the index of the request."""

    def settle(self, index: int, result: Result) -> None:
        future = self.results.get(index)
        if future is not None and not future.done():
            future.set_result(result)

    def fail_unsettled(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        for future in self.results.values():
            if not future.done():
                future.set_exception(error or ConnectionFailed("the call ended without a response"))
                future.exception()  # its caller may be cancelled before it reads the error


class BatchedCalls[Key: Hashable, Request, Result]:
    """Batches the requests that have the same key. A call ends when all its callers have left.

    `send` gets the key, the requests, and a function that takes a request's index and its result.
    If `send` fails, the callers without a result get its error. No batch waits for another.
    """

    def __init__(
        self,
        send: Callable[[Key, Sequence[Request], Callable[[int, Result], None]], Awaitable[None]],
        sleep: Callable[[float], Awaitable[None]],
        *,
        max_requests: int,
    ) -> None:
        self._send = send
        self._sleep = sleep
        self._max_requests = max_requests
        self._collecting: dict[Key, _Batch[Request, Result]] = {}
        self._batches: Counter[Key] = Counter()

    async def call(self, key: Key, request: Request) -> Result:
        batch = self._collecting.get(key)
        if batch is None or batch.task.done() or len(batch.requests) >= self._max_requests:
            batch = self._start(key)
        index = len(batch.requests)
        batch.requests.append(request)
        batch.results[index] = asyncio.get_running_loop().create_future()
        try:
            return await batch.results[index]
        finally:
            del batch.results[index]
            if not batch.results:
                self._end(key, batch)

    def _start(self, key: Key) -> _Batch[Request, Result]:
        batch: _Batch[Request, Result] = _Batch()
        batch.task = asyncio.create_task(self._run(key, batch))
        batch.task.add_done_callback(batch.fail_unsettled)
        self._collecting[key] = batch
        self._batches[key] += 1
        return batch

    async def _run(self, key: Key, batch: _Batch[Request, Result]) -> None:
        if self._batches[key] > 1:
            await self._sleep(LINGER_S)
        self._stop_collecting(key, batch)
        await self._send(key, batch.requests, batch.settle)

    def _stop_collecting(self, key: Key, batch: _Batch[Request, Result]) -> None:
        if self._collecting.get(key) is batch:
            del self._collecting[key]

    def _end(self, key: Key, batch: _Batch[Request, Result]) -> None:
        self._stop_collecting(key, batch)
        batch.task.cancel()
        self._batches[key] -= 1
        if not self._batches[key]:
            del self._batches[key]
