"""Sends concurrent, independent writes to ZooKeeper as one `multi` request.

A `multi` is atomic, so one refused write rolls back the others. Each write is then sent again
alone, and gets the outcome that it would have had without batching.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from metadata.zookeeper.kazoo_window import KazooWindow, Settle

MAX_REQUESTS_IN_FLIGHT: Final = 4
"""The writes of one turn of the event loop are sent together, unless this many requests are in
flight. Then they wait for a response.
"""
MAX_BATCH_WRITES: Final = 64
MAX_BATCH_BYTES: Final = 128 << 10
"""Well below ZooKeeper's max request size of 1 MB. A larger write is sent alone."""


@dataclass(slots=True)
class Write:
    """One write. `steps` adds its operations to a kazoo transaction.

    `settle` receives the results of those operations. The write is dropped if `response` is done
    before it is sent, so that an abandoned write cannot follow a later read.
    """

    steps: Callable[[Any], None]
    size_bytes: int
    response: asyncio.Future[Any]
    settle: Settle


class WriteBatches:
    def __init__(self, window: KazooWindow, transaction: Callable[[], Any]) -> None:
        self._window = window
        self._transaction = transaction
        self._waiting: deque[Write] = deque()
        self._requests = 0
        self._is_scheduled = False

    def submit(self, write: Write) -> None:
        while self._waiting and self._waiting[0].response.done():  # timed out during an outage
            self._waiting.popleft()
        self._waiting.append(write)
        if not self._is_scheduled:
            self._is_scheduled = True
            write.response.get_loop().call_soon(self._submit_after_turn)

    def fail(self, error: BaseException) -> None:
        """Fail the unsent writes, because the session has ended."""
        while self._waiting:
            self._waiting.popleft().settle(None, error)

    def _submit_after_turn(self) -> None:
        self._is_scheduled = False
        self._submit_waiting()

    def _submit_waiting(self) -> None:
        while self._waiting and self._requests < MAX_REQUESTS_IN_FLIGHT:
            self._submit_batch()

    def _submit_batch(self) -> None:
        batch: list[Write] = []

        def take() -> bool:
            batch.extend(self._take())
            if not batch:
                self._requests -= 1
            return bool(batch)

        def settle(outcomes: Any, error: BaseException | None) -> None:
            self._requests -= 1
            rolled_back = error is None and any(isinstance(one, Exception) for one in outcomes)
            for write in batch:
                if rolled_back and len(batch) > 1:
                    self._submit_alone(write)
                else:
                    write.settle(outcomes, error)
            self._submit_waiting()

        self._requests += 1
        self._window.submit(lambda: self._commit(batch), settle, is_wanted=take)

    def _submit_alone(self, write: Write) -> None:
        self._window.submit(
            lambda: self._commit([write]), write.settle, is_wanted=lambda: not write.response.done()
        )

    def _take(self) -> list[Write]:
        batch: list[Write] = []
        size_bytes = 0
        while self._waiting and len(batch) < MAX_BATCH_WRITES:
            size_bytes += self._waiting[0].size_bytes
            if batch and size_bytes > MAX_BATCH_BYTES:
                break
            if not (write := self._waiting.popleft()).response.done():
                batch.append(write)
        return batch

    def _commit(self, batch: list[Write]) -> Any:
        transaction = self._transaction()
        for write in batch:
            write.steps(transaction)
        return transaction.commit_async()
