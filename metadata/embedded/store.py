"""The embedded store: a tree of nodes in memory, optionally with a durable copy on disk.

Operations are applied to the tree at once and in order. An operation returns only when the changes
that it may have seen are durable, so no caller acts on changes that a crash could undo. The changes
of one turn of the event loop share a sync.

A store without a copy on disk never yields to the event loop and starts no thread. It is therefore
deterministic, as the simulator and the tests require.

A local session lasts as long as the process. A remote session is a session that `MetadataServer`
opens for another process. It survives a restart of the store, and ends after a timeout without a
heartbeat.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from magnetar.concurrency.shielded import shield
from magnetar.errors import (
    AlreadyClosed,
    ConnectionLoss,
    DiskFailure,
    MetadataError,
    SessionExpired,
)
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.disk import DiskFull, OutOfResources
from metadata.callbacks import Callbacks, Watches
from metadata.paths import is_signal
from metadata.store import Cancel, Guard, KnownVersion, Record, SessionState, check_path
from metadata.tree import NO_SESSION, Changes, Node, Tree

DEFAULT_SESSION_TIMEOUT_S: Final = 6.0
WRITE_RETRY_S: Final = 1.0
"""The delay before a write to a full disk is retried."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class StoredState:
    """The contents of a backend when it was opened.

    `sessions` maps the id of each remote session to its timeout in seconds.
    """

    nodes: dict[str, Node]
    sessions: dict[int, float]
    next_session_id: int


@dataclass(slots=True)
class Batch:
    """A group of changes that is written to disk atomically.

    In `nodes` and `sessions`, a value of None deletes that node or session.
    """

    nodes: dict[str, tuple[bytes, int, int] | None]
    sessions: dict[int, float | None]
    next_session_id: int


class Backend(Protocol):
    """Stores the tree durably."""

    def load(self) -> StoredState: ...

    async def write(self, batch: Batch) -> None:
        """Make a batch durable atomically.

        Raises DiskFull or OutOfResources if the write may be retried. After any other error the
        contents of the disk are unknown.
        """

    async def close(self) -> None: ...


@dataclass(slots=True)
class _RemoteSession:
    timeout_s: float
    last_heartbeat_s: float


class EmbeddedStore:
    """The in-process metadata store. Use it through sessions, from one event loop."""

    def __init__(
        self,
        backend: Backend | None,
        clock: Clock,
        on_fatal: Callable[[BaseException], None] = lambda _error: None,
    ) -> None:
        """Create a store.

        `on_fatal` is called once if writing fails permanently, and must end the process.
        """
        self._on_fatal = on_fatal
        self._closing = False
        self.problem = ""
        """A message that tells an operator why the store cannot write changes. Empty while writes
        work.
        """
        self.clock: Final = clock
        self.watches: Final = Watches()
        self.session_ended: Final[Callbacks[[int]]] = Callbacks()
        self._backend = backend
        self._tree = Tree()
        self._remote: dict[int, _RemoteSession] = {}
        self._local: dict[int, EmbeddedSession] = {}
        self._next_session_id = 1
        self._batch: Batch | None = None
        self._touched: dict[str, None] = {}
        self._collecting: asyncio.Future[None] | None = None
        self._writing: asyncio.Future[None] | None = None
        self._writer: asyncio.Task[None] | None = None
        self._failure: BaseException | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._closed = False

    @classmethod
    def open(
        cls,
        directory: Path | None,
        clock: Clock | None = None,
        on_fatal: Callable[[BaseException], None] = lambda _error: None,
    ) -> EmbeddedStore:
        """Open a store in `directory`, or in memory if it is None.

        The directory is created if missing, and only one process can use it at a time. The local
        sessions of an earlier process are ended. Raises StorageError.
        """
        clock = clock or SystemClock()
        if directory is None:
            return cls(None, clock)
        from metadata.embedded.rocks_backend import RocksBackend

        backend = RocksBackend(directory)
        store = cls(backend, clock, on_fatal)
        store._load(backend.load())
        return store

    def _load(self, state: StoredState) -> None:
        now_s = self.clock.monotonic_s()
        self._tree.load(state.nodes.items())
        self._next_session_id = state.next_session_id
        for session_id, timeout_s in sorted(state.sessions.items()):
            self._remote[session_id] = _RemoteSession(timeout_s, now_s)
        for session_id in self._tree.sessions_with_ephemerals():
            if session_id not in self._remote:
                self._record(self._tree.end_session(session_id))

    def open_session(self, session_timeout_s: float = DEFAULT_SESSION_TIMEOUT_S) -> EmbeddedSession:
        """Open a session for use within this process.

        The session ends only with `close` or `expire`. It reports `session_timeout_s` as its
        timeout, but never times out.
        """
        session = EmbeddedSession(self, session_timeout_s)
        self.arm_expiry()
        return session

    @property
    def node_count(self) -> int:
        """Number of nodes in the tree, including the root."""
        return len(self._tree)

    @property
    def remote_session_count(self) -> int:
        """Number of sessions that belong to other processes."""
        return len(self._remote)

    async def close(self) -> None:
        """Complete pending operations and close the files. Remote sessions survive a restart."""
        if self._closed:
            return
        self._closing = True
        for session in [*self._local.values()]:
            with contextlib.suppress(
                ConnectionLoss, DiskFailure
            ):  # it ends with the process anyway
                await session.close()
        self._closed = True
        if self._expiry is not None:
            self._expiry.cancel()
        if self._writer is not None:
            await asyncio.wait([self._writer])
        if self._backend is not None:
            await self._backend.close()

    # Operations: applied at once, completed when durable.

    async def run[T](self, operation: Callable[[Tree], T]) -> T:
        """Run an operation on the tree.

        The result or error is returned only when all changes that the operation may have seen are
        durable.
        """
        self._check_open()
        try:
            outcome = operation(self._tree)
        except MetadataError:
            await self._wait_durable()
            raise
        await self._wait_durable()
        return outcome

    async def read[T](self, path: str, operation: Callable[[Tree], T]) -> T:
        """Like `run` for a read of one node, which need not wait for changes of other nodes.

        A read of the root waits for all changes, and thus for their watches.
        """
        if self._writing is not None or path in self._touched or path == "/":
            return await self.run(operation)
        self._check_open()
        return operation(self._tree)

    async def change(self, operation: Callable[[Tree], Changes]) -> None:
        """Apply a change, and wait until it is durable. Watchers are notified once the change is
        durable.
        """

        def apply(tree: Tree) -> None:
            self._record(operation(tree))

        await self.run(apply)

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None) -> None:
        """Replace a node's value. A node that only wakes watchers gets no sync of its own.

        A restart may then lower that node's version, but it also fires all watches.
        """
        if is_signal(path) and self._batch is None and self._writing is None:
            self._check_open()
            self._tree.put(path, value, version, guard)
            self.watches.changed(path)
        else:
            await self.change(lambda tree: tree.put(path, value, version, guard))

    def _check_open(self) -> None:
        if self._closed:
            raise AlreadyClosed("the embedded metadata store is closed")
        if self._failure is not None:
            raise DiskFailure("the metadata could not be written") from self._failure
        self._check_writable()

    def _check_writable(self) -> None:
        if self.problem:
            raise ConnectionLoss(f"the metadata cannot be written now: {self.problem}")

    def _record(self, changes: Changes) -> None:
        if self._backend is None:
            for path in changes.touched:
                self.watches.changed(path)
            return
        batch = self._open_batch()
        for path, node in changes.written.items():
            stored = None if node is None else (node.value, node.version, node.session_id)
            batch.nodes[path] = stored
        self._touched.update(changes.touched)

    def _record_session(self, session_id: int, timeout_s: float | None) -> None:
        if self._backend is not None:
            self._open_batch().sessions[session_id] = timeout_s

    def _open_batch(self) -> Batch:
        if self._batch is None:
            self._batch = Batch({}, {}, self._next_session_id)
        self._batch.next_session_id = self._next_session_id
        return self._batch

    async def _wait_durable(self) -> None:
        """Wait until the changes applied before this call are durable."""
        if self._backend is None:
            return
        if self._batch is not None:
            if self._collecting is None:
                self._collecting = asyncio.get_running_loop().create_future()
            self._start_writer(self._backend)
            await shield(self._collecting)
        elif self._writing is not None:
            await shield(self._writing)
        if self._failure is not None:
            raise DiskFailure("the metadata could not be written") from self._failure
        self._check_writable()

    def _start_writer(self, backend: Backend) -> None:
        if self._writer is None:
            self._writer = asyncio.create_task(self._write(backend), name="metadata writer")

    async def _write(self, backend: Backend) -> None:
        """Write the pending batches of changes to disk, until no batch is left."""
        try:
            while self._batch is not None:
                batch, self._batch = self._batch, None
                touched, self._touched = self._touched, {}
                self._writing = self._collecting or asyncio.get_running_loop().create_future()
                self._collecting = None
                await self._write_with_retry(backend, batch)
                for path in touched:
                    self.watches.changed(path)
                self._wake_waiters(self._writing)
                self._writing = None
        except BaseException as error:
            self._failure = error
            self._wake_waiters(self._writing, self._collecting)
            if isinstance(error, Exception) and not self._closing:
                self._on_fatal(error)
        finally:
            self._writer = None

    async def _write_with_retry(self, backend: Backend, batch: Batch) -> None:
        """Write a batch, retrying while the disk is full.

        Meanwhile waiting callers get ConnectionLoss, and no new changes are accepted.
        """
        while True:
            try:
                await backend.write(batch)
                break
            except (DiskFull, OutOfResources) as error:
                if self._closing:
                    raise
                if not self.problem:
                    _log.error("the metadata cannot be written, trying again: %s", error)
                self.problem = str(error)
                self._wake_waiters(self._writing, self._collecting)
                await self.clock.sleep(WRITE_RETRY_S)
        if self.problem:
            _log.warning("the metadata can be written again")
            self.problem = ""

    @staticmethod
    def _wake_waiters(*futures: asyncio.Future[None] | None) -> None:
        for waiting in futures:
            if waiting is not None and not waiting.done():
                waiting.set_result(None)

    # Sessions.

    def new_session_id(self) -> int:
        session_id = self._next_session_id
        self._next_session_id += 1
        return session_id

    def adopt(self, session: EmbeddedSession, previous_id: int | None = None) -> int:
        """Assign a new session id to an in-process session, start tracking the session, and return
        the id.
        """
        if previous_id is not None:
            self._local.pop(previous_id, None)
        session_id = self.new_session_id()
        self._local[session_id] = session
        return session_id

    def open_remote_session(self, timeout_s: float) -> int:
        """Open a session for another process, and return its id.

        The session survives restarts, and ends after `timeout_s` without a heartbeat.
        """
        session_id = self.new_session_id()
        self._remote[session_id] = _RemoteSession(timeout_s, self.clock.monotonic_s())
        self._record_session(session_id, timeout_s)
        self.arm_expiry()
        return session_id

    def touch(self, session_id: int) -> float | None:
        """Record a heartbeat of a remote session.

        Returns the session's timeout in seconds, or None if the session has ended.
        """
        session = self._remote.get(session_id)
        if session is None:
            return None
        session.last_heartbeat_s = self.clock.monotonic_s()
        return session.timeout_s

    def is_live(self, session_id: int) -> bool:
        return session_id in self._remote or session_id in self._local

    def end_session_now(self, session_id: int) -> None:
        """End a session and remove its ephemeral nodes, without waiting for the disk write."""
        local = self._local.pop(session_id, None)
        if self._remote.pop(session_id, None) is not None:
            self._record_session(session_id, None)
        elif local is None:
            return
        self._record(self._tree.end_session(session_id))
        self.session_ended.fire(session_id)

    async def end_session(self, session_id: int) -> None:
        """End a session, remove its ephemeral nodes, and wait until these changes are durable."""
        self._check_open()
        self.end_session_now(session_id)
        await self._wait_durable()

    def arm_expiry(self) -> None:
        """Set a timer for the earliest timeout of a remote session, if an event loop is running."""
        if self._expiry is not None or not self._remote or self._closed:
            return
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return
        due_s = min(
            session.last_heartbeat_s + session.timeout_s for session in self._remote.values()
        )
        delay_s = max(0.0, due_s - self.clock.monotonic_s())
        self._expiry = loop.call_later(delay_s, self._expire_silent)

    def _expire_silent(self) -> None:
        self._expiry = None
        now_s = self.clock.monotonic_s()
        for session_id, session in [*self._remote.items()]:
            if now_s - session.last_heartbeat_s >= session.timeout_s:
                self.end_session_now(session_id)
        if self._batch is not None and self._backend is not None:
            self._start_writer(self._backend)
        self.arm_expiry()


class EmbeddedSession:
    """A `MetadataStore` session in the process that owns the embedded store."""

    def __init__(self, store: EmbeddedStore, session_timeout_s: float) -> None:
        self._store = store
        self._timeout_s = session_timeout_s
        self._state = SessionState.CONNECTED
        self._listeners: Callbacks[[SessionState]] = Callbacks()
        self._watches: dict[Cancel, None] = {}
        self._own_watches = Watches()
        self._lost_at_s = 0.0
        self._closed = False
        self._session_id = store.adopt(self)

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def checks_outer_guards(self) -> bool:
        return True

    @property
    def session_timeout_s(self) -> float:
        return self._timeout_s

    @property
    def state(self) -> SessionState:
        return self._state

    def silence_s(self) -> float:
        if self._state is SessionState.CONNECTED:
            return 0.0
        return self._store.clock.monotonic_s() - self._lost_at_s

    def on_session(self, callback: Callable[[SessionState], None]) -> Cancel:
        return self._listeners.add(callback)

    async def get(self, path: str) -> Record:
        self._check_session()
        return await self._store.read(path, lambda tree: tree.get(path))

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        self._check_session()
        owner = self._session_id if ephemeral else NO_SESSION
        await self._store.change(lambda tree: tree.create(path, value, owner))
        return 0

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        self._check_session()
        await self._store.put(path, value, version, guard)
        return version + 1

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        self._check_session()
        await self._store.change(lambda tree: tree.delete(path, version, guard))

    async def children(self, path: str) -> list[str]:
        self._check_session()
        return await self._store.read(path, lambda tree: tree.children(path))

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        check_path(path)
        cancel_own = self._own_watches.add(path, callback)
        cancel_store = self._store.watches.add(path, callback)
        self._watches[cancel_store] = None

        def cancel() -> None:
            cancel_own()
            cancel_store()
            self._watches.pop(cancel_store, None)

        return cancel

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        for cancel in self._watches:
            cancel()
        self._watches.clear()
        self._own_watches.clear()
        self._listeners.clear()
        await self._store.end_session(self._session_id)

    def suspend(self) -> None:
        """Simulate an unreachable metadata service.

        The state becomes SUSPENDED, and calls raise ConnectionLoss without being applied.
        """
        if self._state is SessionState.CONNECTED and not self._closed:
            self._disconnect(SessionState.SUSPENDED)

    def resume(self) -> None:
        """Reconnect a suspended session, and fire all its watches."""
        if self._state is SessionState.SUSPENDED and not self._closed:
            self._enter(SessionState.CONNECTED)
            self._own_watches.all_changed()

    def expire(self) -> None:
        """Simulate a session timeout.

        The state becomes LOST, and a new session is CONNECTED in a later turn of the loop.
        """
        if self._closed or self._state is SessionState.LOST:
            return
        self._store.end_session_now(self._session_id)
        self._disconnect(SessionState.LOST)
        asyncio.get_running_loop().call_soon(self._renew)

    def _renew(self) -> None:
        if self._closed:
            return
        self._session_id = self._store.adopt(self, self._session_id)
        self._enter(SessionState.CONNECTED)
        self._own_watches.all_changed()

    def _disconnect(self, state: SessionState) -> None:
        self._lost_at_s = self._store.clock.monotonic_s()
        self._enter(state)

    def _enter(self, state: SessionState) -> None:
        self._state = state
        self._listeners.fire(state)

    def _check_session(self) -> None:
        if self._closed:
            raise AlreadyClosed("the metadata session is closed")
        if self._state is SessionState.LOST:
            raise SessionExpired("the metadata session ended; a new one is being opened")
        if self._state is SessionState.SUSPENDED:
            raise ConnectionLoss("the metadata service does not respond")
