"""Sends concurrent, independent reads or writes to ZooKeeper as one request.

Each read or write gets the outcome that it would have had without batching.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, override

from kazoo.exceptions import UnimplementedError
from kazoo.protocol.serialization import Transaction

from metadata.zookeeper.kazoo_requests import KazooRequests, MultiRead
from metadata.zookeeper.kazoo_window import KazooWindow, Settle

MAX_REQUESTS_IN_FLIGHT: Final = 4
"""The calls of one turn of the event loop are sent together, unless this many batches are in
flight. Then they wait for a response.
"""
MAX_BATCH_CALLS: Final = 64
MAX_BATCH_BYTES: Final = 128 << 10
"""Well below ZooKeeper's max request size of 1 MB. A larger write is sent alone."""


@dataclass(slots=True)
class Call:
    """One read or write, as kazoo's operations. `settle` receives their outcome.

    The call is dropped if `response` is done before it is sent, so that an abandoned write cannot
    follow a later read.
    """

    operations: Sequence[Any]
    size_bytes: int
    response: asyncio.Future[Any]
    settle: Settle
    needs_sync: bool = False
    """Whether the server must first catch up with the leader."""


class _Batches(ABC):
    """Collects calls into batches, and limits the batches in flight."""

    max_calls = MAX_BATCH_CALLS

    def __init__(self, window: KazooWindow, requests: KazooRequests) -> None:
        self._window = window
        self._requests = requests
        self._waiting: deque[Call] = deque()
        self._in_flight = 0
        self._is_scheduled = False

    def submit(self, call: Call) -> None:
        while self._waiting and self._waiting[0].response.done():  # timed out during an outage
            self._waiting.popleft()
        self._waiting.append(call)
        if not self._is_scheduled:
            self._is_scheduled = True
            call.response.get_loop().call_soon(self._submit_after_turn)

    def fail(self, error: BaseException) -> None:
        """Fail the unsent calls, because the session has ended."""
        while self._waiting:
            self._waiting.popleft().settle(None, error)

    @abstractmethod
    def _request(self, operations: list[Any]) -> Any:
        """Return the kazoo request for the operations of a batch."""

    @abstractmethod
    def _settle(self, batch: list[Call], outcomes: Any, error: BaseException | None) -> None:
        """Pass the response to a batch of several calls on to those calls."""

    def _submit_after_turn(self) -> None:
        self._is_scheduled = False
        self._submit_waiting()

    def _submit_waiting(self) -> None:
        while self._waiting and self._in_flight < MAX_REQUESTS_IN_FLIGHT:
            self._submit_batch()

    def _submit_batch(self) -> None:
        # No call joins the batch later, or a read could overtake a watch that was set before it.
        batch = self._take()
        sync_errors: list[BaseException] = []
        if any(call.needs_sync for call in batch):
            self._submit_sync(batch, sync_errors.append)

        def is_wanted() -> bool:
            batch[:] = [call for call in batch if not call.response.done()]
            if not batch:
                self._in_flight -= 1
                self._submit_waiting()
            return bool(batch)

        def settle(outcomes: Any, error: BaseException | None) -> None:
            self._in_flight -= 1
            if sync_errors:
                outcomes, error = None, sync_errors[0]
            if len(batch) == 1:
                batch[0].settle(outcomes, error)
            else:
                self._settle(batch, outcomes, error)
            self._submit_waiting()

        self._in_flight += 1
        self._window.submit(lambda: self._send(batch), settle, is_wanted=is_wanted)

    def _submit_sync(self, batch: list[Call], on_error: Callable[[BaseException], None]) -> None:
        """ZooKeeper runs a session's requests in order, so the batch need not await the sync."""

        def settle(_outcome: Any, error: BaseException | None) -> None:
            if error is not None:
                on_error(error)

        self._window.submit(
            self._requests.sync,
            settle,
            is_wanted=lambda: any(not call.response.done() for call in batch),
        )

    def _submit_alone(self, call: Call) -> None:
        self._window.submit(
            lambda: self._send([call]), call.settle, is_wanted=lambda: not call.response.done()
        )

    def _take(self) -> list[Call]:
        batch: list[Call] = []
        size_bytes = 0
        while self._waiting and len(batch) < self.max_calls:
            size_bytes += self._waiting[0].size_bytes
            if batch and size_bytes > MAX_BATCH_BYTES:
                break
            if not (call := self._waiting.popleft()).response.done():
                batch.append(call)
        return batch

    def _send(self, batch: list[Call]) -> Any:
        operations = [operation for call in batch for operation in call.operations]
        return self._requests.send(self._request(operations))


class WriteBatches(_Batches):
    """Sends writes as a `multi`.

    A `multi` is atomic, so one refused write rolls back the others. Each is then sent again alone.
    """

    @override
    def _request(self, operations: list[Any]) -> Any:
        return Transaction(operations)

    @override
    def _settle(self, batch: list[Call], outcomes: Any, error: BaseException | None) -> None:
        rolled_back = error is None and any(isinstance(one, Exception) for one in outcomes)
        for call in batch:
            if rolled_back:
                self._submit_alone(call)
            else:
                call.settle(outcomes, error)


class ReadBatches(_Batches):
    """Sends reads as a `multiRead`, or one by one to a ZooKeeper older than 3.6."""

    max_calls = 32
    """Fewer than for writes, because the size of the response is not known in advance."""

    @override
    def _request(self, operations: list[Any]) -> Any:
        return operations[0] if len(operations) == 1 else MultiRead(operations)

    @override
    def _settle(self, batch: list[Call], outcomes: Any, error: BaseException | None) -> None:
        if isinstance(error, UnimplementedError):
            self.max_calls = 1
        for call, outcome in zip(batch, outcomes or [error] * len(batch), strict=True):
            if isinstance(outcome, BaseException):
                call.settle(None, outcome)
            else:
                call.settle(outcome, None)
