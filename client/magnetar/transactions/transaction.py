"""One transaction of a client.

Producers and consumers report their work to it, because a broker cannot know whether all of it has
succeeded. Nothing but `commit` asks for a commit, so an abort is certain without a response.
"""

import asyncio
import logging
from collections.abc import Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import timedelta
from types import TracebackType
from typing import Any, Final, Protocol, Self

from magnetar.abridge import quoted
from magnetar.concurrency.shielded import shield
from magnetar.concurrency.together import LAST_CHANCE_S, all_done
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import (
    AlreadyClosed,
    InvalidArgument,
    MagnetarError,
    NotSupported,
    OperationTimeout,
    TransactionAborted,
    TransactionNotFound,
    Unauthorized,
)
from magnetar.links.connection import Connections
from magnetar.transactions.coordinator_calls import CoordinatorCalls
from magnetar.transactions.participant import Participant

TIMEOUT_S: Final = 60.0
MAX_TIMEOUT_S: Final = 86_400
MAX_TOPICS_PER_REQUEST: Final = 1_000

_log = logging.getLogger(__name__)


class Member(Protocol):
    """One consumer's acknowledgements in a transaction, which tells them its outcome."""

    def committed(self) -> None:
        """Handle the confirmed commit."""

    async def aborting(self) -> None:
        """Stop sending acknowledgements. This is awaited before the abort request is sent."""

    async def aborted(self) -> None:
        """After the abort, wait until no prefetched message can overtake the redelivered ones."""


class Transaction:
    """Publishes and acknowledges messages atomically. Create it with `Client.transaction`.

    Pass it as `transaction` to the methods of the client's producers and consumers. `async with`
    commits at the end of the block, or aborts if the block raises.

    Example::

        async with client.transaction() as transaction:
            producer.send(b"invoice 17", transaction=transaction)
            consumer.acknowledge(order, transaction=transaction)
    """

    def __init__(
        self, connections: Connections, timeout: timedelta | float, active: dict[Transaction, None]
    ) -> None:
        self._connections = connections
        self._timeout_s = timeout_s_of(timeout)
        self._active = active
        """The client's transactions that have begun and not ended."""
        self._calls = CoordinatorCalls(connections)
        self._participants: dict[str, Participant] = {}
        self._unadded: list[Participant] = []
        self._members: dict[object, Member] = {}
        self._unfinished = 0
        self._failure: BaseException | None = None
        self._changed = Waiters()
        self._timer: asyncio.TimerHandle | None = None
        self._adding: asyncio.Task[None] | None = None
        self._committing: asyncio.Task[MagnetarError | None] | None = None
        self._aborting: asyncio.Task[None] | None = None
        self._commit_sent = self._committed = self._abort_called = False

    async def commit(self) -> None:
        """Wait for the transaction's sends and acknowledgements, and then make them take effect.

        Unless it raises one of the first two errors below, a failed or cancelled call leaves it
        unknown whether the transaction is committed. Call it again to find out.

        Raises:
            TransactionAborted: Nothing takes effect, because the transaction has timed out or was
                aborted, or because a send or acknowledgement failed. That error is the cause.
            NotSupported: Nothing takes effect, because the cluster or a topic has no transactions.
            OperationTimeout: No broker confirmed the commit within the operation timeout.
            TransactionNotFound: The cluster no longer knows how the transaction ended.
        """
        self._connections.event_loop.enter()
        if self._committed:
            return
        if self._committing is None or self._committing.done():
            self._committing = _start(self._commit())
        if (error := await shield(self._committing)) is not None:
            raise error

    async def abort(self) -> None:
        """Discard the transaction's messages, and redeliver those that it has acknowledged.

        If no broker responds, that happens at the transaction's timeout. It is safe to call this
        twice.

        Raises:
            InvalidArgument: `commit` has committed the transaction, or may have.
        """
        self._connections.event_loop.enter()
        if self._commit_sent:
            how = "is committed" if self._committed else "may be committed; call commit() again"
            raise InvalidArgument(f"cannot abort the transaction: it {how}")
        self._abort_called = True
        await shield(self._begin_abort())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            if not self._abort_called:
                await self.commit()
        elif not self._commit_sent:
            is_interrupt = not isinstance(error, Exception)
            await asyncio.wait([self._begin_abort()], timeout=is_interrupt * LAST_CHANCE_S or None)

    # Calls from producers and consumers.

    def _participant(self, topic: str) -> Participant:
        """Return the transaction's state in a topic, and begin to open it there if necessary."""
        if (known := self._participants.get(topic)) is not None:
            return known
        new = self._participants[topic] = Participant(topic)
        if self._aborting is not None:
            new.error = self._aborted_error()
            return new
        self._unadded.append(new)
        if self._timer is None:
            self._active[self] = None
            self._timer = asyncio.get_running_loop().call_later(self._timeout_s, self._time_out)
        if self._adding is None or self._adding.done():
            self._adding = _start(self._add())
        return new

    def _work_began(self) -> None:
        self._unfinished += 1

    def _work_ended(self, error: BaseException | None) -> None:
        self._unfinished -= 1
        if error is not None:
            self._fail(error)
        elif not self._unfinished:
            self._changed.wake()

    @contextmanager
    def _working(self) -> Iterator[None]:
        self._work_began()
        try:
            yield
        except BaseException as error:
            self._work_ended(error)
            raise
        self._work_ended(None)

    def _fail(self, error: BaseException) -> None:
        """Abort at once, so that the transaction no longer holds back other messages."""
        if self._aborting is None and not self._commit_sent:
            self._failure = error
            self._begin_abort()

    # Calls from the client.

    async def _close(self) -> None:
        """Give the transaction a short time to end, and abort it unless it is committing."""
        if self._committing is None:
            self._begin_abort()
        await asyncio.wait(self._tasks(), timeout=self._connections.settings.attempt_timeout_s)
        self._fail(AlreadyClosed("the client is closed"))
        await self._connections.clock.sleep(0)  # a waiting commit learns of the abort
        for task in (tasks := self._tasks()):
            task.cancel()
        await asyncio.wait(tasks)
        self._forget()

    def _tasks(self) -> list[asyncio.Task[Any]]:
        return [one for one in (self._adding, self._committing, self._aborting) if one is not None]

    # Internals.

    async def _add(self) -> None:
        calls = self._calls
        while self._unadded and self._aborting is None:
            added = self._unadded[:MAX_TOPICS_PER_REQUEST]
            topics = [one.topic for one in added]
            try:
                if calls.transaction_id:
                    await calls.add(topics)
                elif not await calls.begin(topics, round(self._timeout_s * 1000)):
                    continue
            except Exception as error:  # a source of credentials may raise anything
                self._fail(error)
                return
            del self._unadded[: len(added)]
            for participant in added:
                participant.transaction_id = calls.transaction_id
                participant.changed()

    def _time_out(self) -> None:
        self._fail(OperationTimeout(f"it was not committed within its {self._timeout_s:g} s"))

    async def _commit(self) -> MagnetarError | None:
        while self._unfinished and self._aborting is None:
            await self._changed.wait()
        if self._aborting is None:
            self._commit_sent = True
            try:
                if self._calls.transaction_id:
                    await self._calls.end(commit=True)
            except TransactionAborted as error:
                self._commit_sent = False
                self._fail(error)
            except Exception as error:
                return _unknown_outcome(error)
            except asyncio.CancelledError:
                return _unknown_outcome(AlreadyClosed("the client is closed"))
            else:
                self._committed = True
                for member in self._members.values():
                    member.committed()
                return None
            finally:
                self._forget()
        with suppress(asyncio.CancelledError):  # the client is closing
            await asyncio.wait([self._begin_abort()])
        return self._aborted_error()

    def _begin_abort(self) -> asyncio.Task[None]:
        if self._aborting is None:
            self._aborting = _start(self._abort())
            for participant in self._participants.values():
                participant.error = self._aborted_error()
                participant.changed()
            self._changed.wake()
        return self._aborting

    async def _abort(self) -> None:
        try:
            if self._adding is not None:
                if self._calls.transaction_id:
                    self._adding.cancel()
                await asyncio.wait([self._adding])
            await self._end_aborted()
            await all_done(member.aborted() for member in self._members.values())
        finally:
            self._forget()

    async def _end_aborted(self) -> None:
        try:
            await all_done(member.aborting() for member in self._members.values())
            if self._calls.transaction_id:
                await self._calls.end(commit=False)
        except Exception as error:
            _log.warning("an aborted transaction stays open until its timeout: %s", error)

    def _aborted_error(self) -> MagnetarError:
        failure = self._failure
        if failure is None:
            return TransactionAborted("the transaction was aborted; begin a new one")
        if isinstance(failure, NotSupported | TransactionAborted):
            error: MagnetarError = type(failure)(str(failure))
        else:
            error = TransactionAborted(
                f"the transaction was aborted: {str(failure) or repr(failure)}"
            )
        error.__cause__ = failure
        return error

    def _forget(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._aborting is None or self._aborting is asyncio.current_task():
            self._active.pop(self, None)


def timeout_s_of(timeout: timedelta | float) -> float:
    """Return a transaction's timeout in seconds, or raise InvalidArgument."""
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    if not (isinstance(seconds, int | float) and 0.001 <= seconds <= MAX_TIMEOUT_S):
        raise InvalidArgument(
            f"invalid transaction timeout {quoted(timeout)}; give a timedelta or seconds, from"
            " 1 ms to one day"
        )
    return seconds


def check_open(transaction: Transaction, connections: Connections) -> None:
    """Raise an error unless a producer or consumer with these connections can add to it."""
    if not isinstance(transaction, Transaction) or transaction._connections is not connections:
        raise InvalidArgument(
            "invalid transaction: it must come from `transaction()` of the client that created"
            " this producer or consumer"
        )
    connections.event_loop.enter()
    if transaction._aborting is not None:
        raise transaction._aborted_error()
    if transaction._commit_sent:
        raise InvalidArgument("the transaction has ended; begin a new one")


def working(
    transaction: Transaction | None, connections: Connections
) -> AbstractContextManager[None]:
    """Return a context for a call of several steps. A commit waits for it, and fails with it."""
    if transaction is None:
        return nullcontext()
    check_open(transaction, connections)
    return transaction._working()


def _start(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    return asyncio.get_running_loop().create_task(work, name="magnetar transaction")


def _unknown_outcome(error: Exception) -> MagnetarError:
    text = f"the transaction may or may not be committed: {error}"
    if isinstance(error, TransactionNotFound):
        unknown: MagnetarError = TransactionNotFound(text)
    else:
        kind = Unauthorized if isinstance(error, Unauthorized) else OperationTimeout
        unknown = kind(f"{text}; call commit() again to find out")
    unknown.__cause__ = error
    return unknown
