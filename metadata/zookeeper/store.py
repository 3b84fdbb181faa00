"""The metadata store on ZooKeeper, through the kazoo library.

kazoo has its own threads. The event loop passes requests to kazoo in order, through a
`KazooWindow`. Results and events return to the loop with `call_soon_threadsafe`. kazoo's blocking
calls (start, stop) run in a thread.

A ZooKeeper watch fires only once, so the store sets the watch again before running the callback. If
the callback reads the node, no change after that read is missed.

kazoo does not notice an unresponsive server while requests are being sent. A separate heartbeat
detects that case, and closes the connection.

ZooKeeper's ACLs are not inherited, so a logged-in session gives each new node the ACL of the root.
Each heartbeat reads the root's ACL again, so that a changed ACL applies to new nodes without a
restart.
"""

import asyncio
import contextlib
import logging
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Collection
from functools import partial
from typing import Any, Final, NamedTuple

from kazoo import exceptions as kazoo_errors
from kazoo.client import KazooClient
from kazoo.handlers.threading import AsyncResult
from kazoo.protocol.serialization import CheckVersion, Create, Delete, GetChildren, GetData, SetData
from kazoo.protocol.states import EventType, KazooState, KeeperState, WatchedEvent
from kazoo.retry import ForceRetryError, KazooRetry
from kazoo.security import OPEN_ACL_UNSAFE, make_acl

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import (
    AlreadyClosed,
    AlreadyExists,
    BadVersion,
    ConnectionFailed,
    ConnectionLoss,
    InvalidArgument,
    MagnetarError,
    NotEmpty,
    NotFound,
    SessionExpired,
    Unauthorized,
)
from magnetar.runtime.clock import Clock, SystemClock
from metadata.callbacks import Callbacks, Watches
from metadata.credentials import Login, Subject, ZooKeeperLogins, users_of
from metadata.embedded.store import DEFAULT_SESSION_TIMEOUT_S
from metadata.paths import LEDGERS, TOPICS, is_leaf, is_usually_absent
from metadata.shutdown import MAX_SILENCE_S
from metadata.store import (
    ABSENT,
    Cancel,
    Guard,
    KnownVersion,
    QuotaExceeded,
    Record,
    SessionState,
    check_path,
    check_value,
    parent_of,
)
from metadata.tree import check_version
from metadata.zookeeper.batches import Call, ReadBatches, WriteBatches
from metadata.zookeeper.kazoo_batches import KazooBatches
from metadata.zookeeper.kazoo_links import KazooLinks
from metadata.zookeeper.kazoo_requests import KazooRequests, RemoveWatches
from metadata.zookeeper.kazoo_tls import KazooTls
from metadata.zookeeper.kazoo_window import KazooWindow, Settle

HEARTBEATS_PER_TIMEOUT: Final = 6
MIN_CALL_TIMEOUT_S: Final = 2.0
STOP_TIMEOUT_S: Final = 3.0
LOGIN_RETRIES: Final = 6
MAX_SASL_ROUNDS: Final = 4
ANY_VERSION: Final = -1
EPHEMERAL: Final = 1

_log = logging.getLogger(__name__)

_ERRORS: Final[tuple[tuple[type[Exception], type[MagnetarError]], ...]] = (
    (kazoo_errors.NoNodeError, NotFound),
    (kazoo_errors.NodeExistsError, AlreadyExists),
    (kazoo_errors.BadVersionError, BadVersion),
    (kazoo_errors.NotEmptyError, NotEmpty),
    (kazoo_errors.NoChildrenForEphemeralsError, InvalidArgument),
    (kazoo_errors.BadArgumentsError, InvalidArgument),
    (kazoo_errors.InvalidACLError, InvalidArgument),
    (kazoo_errors.SessionExpiredError, SessionExpired),
    (kazoo_errors.NoAuthError, Unauthorized),
    (kazoo_errors.AuthFailedError, Unauthorized),
    (kazoo_errors.SessionClosedRequireSaslError, Unauthorized),
    (kazoo_errors.QuotaExceededError, QuotaExceeded),
)
_REMEDIES: Final[dict[type[MagnetarError], str]] = {
    Unauthorized: "; give --metadata-credentials with a user that has access to this cluster",
    QuotaExceeded: "; raise the hard quota of this cluster's nodes with ZooKeeper's setquota",
}
_WRONG_LOGIN: Final = (
    "ZooKeeper refused the user or password of --metadata-credentials; the section Server of its"
    ' JAAS file must have user_NAME="PASSWORD". ZooKeeper 3.9.6 and newer refuse every password'
    " unless they run with -Dzookeeper.fips-mode=false; a login by certificate needs no such"
    " option"
)

_NOT_THE_CAUSE: Final = (kazoo_errors.RolledBackError, kazoo_errors.RuntimeInconsistency)
"""The errors that a transaction's steps report when a different step has failed."""

_PROOFS: Final = (
    kazoo_errors.NoNodeError,
    kazoo_errors.NodeExistsError,
    kazoo_errors.BadVersionError,
    kazoo_errors.NotEmptyError,
)
"""The kazoo errors that ZooKeeper returns only to a live session. Like a successful response, they
prove that the session has not expired.
"""


class _Read(NamedTuple):
    operation: Callable[[str, None], Any]
    path: str
    needs_sync: bool


def translate(error: BaseException, path: str) -> MagnetarError:
    """Convert a kazoo error to a Magnetar error.

    Any error that leaves the outcome unknown becomes ConnectionLoss.
    """
    for theirs, ours in _ERRORS:
        if isinstance(error, theirs):
            text = f"ZooKeeper refused {path}: {type(error).__name__} {error}".rstrip()
            return ours(text + _REMEDIES.get(ours, ""))
    return ConnectionLoss(
        f"the outcome of the request for {path} is unknown: {type(error).__name__} {error}"
    )


def _use_sasl(connection: Any, login: Login) -> None:
    """Make kazoo log in with SASL on each connection.

    The number of SASL exchanges is limited. Otherwise kazoo would reply forever to the empty
    responses of a server without SASL.

    ZooKeeper refuses a login by closing the connection, but it also closes connections when a
    leader election begins. So if the login has worked before, it counts as refused only after
    several failures in a row. Each failure makes it read the login's file again.
    """
    submit, authenticate = connection._submit, connection._authenticate_with_sasl
    retries_left = 0

    def authenticate_or_retry(host: str, timeout: float) -> None:
        nonlocal retries_left, login
        connection.sasl_options.update(username=login.user, password=login.password)
        try:
            authenticate(host, timeout)
        except kazoo_errors.AuthFailedError as error:
            if not retries_left:
                raise
            retries_left -= 1
            login = login.read_again()
            raise kazoo_errors.ConnectionDropped("the login was interrupted") from error
        retries_left = LOGIN_RETRIES

    def submit_or_give_up(request: Any, timeout: float, xid: int | None = None) -> None:
        if type(request).__name__ == "SASL" and (xid or 0) > MAX_SASL_ROUNDS:
            raise kazoo_errors.AuthFailedError("the server has no SASL configuration")
        submit(request, timeout, xid)

    connection._authenticate_with_sasl = authenticate_or_retry
    connection._submit = submit_or_give_up
    connection.sasl_options = {"mechanism": "DIGEST-MD5"}


def _acl(users: Collection[str | Subject]) -> list[Any]:
    ids = {("x509", user.name) if isinstance(user, Subject) else ("sasl", user) for user in users}
    return [make_acl(*one, all=True) for one in sorted(ids)] or OPEN_ACL_UNSAFE


class ZooKeeperStore:
    """A `MetadataStore` session with ZooKeeper. An expired session is replaced automatically.

    Create an instance with `connect`.
    """

    def __init__(self, client: Any, chroot: str, session_timeout_s: float, clock: Clock) -> None:
        self._client = client
        self._logs_in = False
        self._uses_tls = False
        self._login_refused = False
        self.chroot = chroot
        self._timeout_s = session_timeout_s
        self._clock = clock
        self._window = KazooWindow(asyncio.get_running_loop())
        self._links = KazooLinks(
            client, clock, lambda: self._timeout_s, self._negotiated, ForceRetryError
        )
        self._requests = KazooRequests(client)
        self._writes = WriteBatches(self._window, self._requests)
        self._gets = ReadBatches(self._window, self._requests)
        self._reading: set[_Read] = set()
        self._reads: SharedCalls[_Read, Any] = SharedCalls()
        self._session_id = 0
        self._state = SessionState.SUSPENDED
        self._proof_s = clock.monotonic_s()
        self._listeners: Callbacks[[SessionState]] = Callbacks()
        self._watches = Watches()
        self._removes_watches = True
        self._ready = asyncio.Event()
        self._heartbeat_task: asyncio.Task[None] | None = None
        self._closed = False

    @classmethod
    async def connect(
        cls,
        hosts: str,
        chroot: str = "",
        session_timeout_s: float = DEFAULT_SESSION_TIMEOUT_S,
        *,
        clock: Clock | None = None,
        logins: ZooKeeperLogins = (),
        tls: Callable[[], ssl.SSLContext] | None = None,
    ) -> ZooKeeperStore:
        """Open a session with the servers in `hosts`, given as `host:port[,host:port]`.

        All paths are relative to `chroot`. If that node is missing, it is created with access for
        the users of `logins` only. Raises ConnectionFailed if no server responds within the session
        timeout, and Unauthorized if the login is refused.
        """
        if chroot:
            check_path(chroot)
        if logins and isinstance(logins[0], Subject) and tls is None:
            raise InvalidArgument(
                "a login by certificate needs TLS; use a zk+tls:// URL in --metadata, and add"
                " --tls-certificate"
            )
        client = KazooClient(
            hosts=hosts,
            timeout=session_timeout_s,
            connection_retry=KazooRetry(max_tries=-1, delay=0.05, backoff=2, max_delay=1.0),
        )
        if logins and isinstance(logins[0], Login):
            _use_sasl(client._connection, logins[0])
        KazooBatches(client, AsyncResult)
        encryption = None if tls is None else KazooTls(client, tls)
        chroot = "" if chroot == "/" else chroot
        store = cls(client, chroot, session_timeout_s, clock or SystemClock())
        store._logs_in, store._uses_tls = bool(logins), tls is not None
        client.add_listener(store._on_kazoo_state)
        await asyncio.to_thread(client.start_async)
        timeout_s = max(session_timeout_s, MIN_CALL_TIMEOUT_S)
        try:
            async with asyncio.timeout(timeout_s):
                await store._ready.wait()
                await store._open_root(users_of(logins))
        except BaseException as error:
            refused = store._login_refused
            await store.close()
            if refused and isinstance(error, MagnetarError | TimeoutError):
                raise Unauthorized(_WRONG_LOGIN) from error
            if isinstance(error, TimeoutError | ConnectionLoss):
                why = f": {encryption.problem}" if encryption and encryption.problem else ""
                raise ConnectionFailed(
                    f"no ZooKeeper server answered at {hosts} within {timeout_s:g} s{why}"
                ) from error
            raise
        store._heartbeat_task = asyncio.create_task(
            store._send_heartbeats(), name="zookeeper heartbeat"
        )
        return store

    async def _open_root(self, users: Collection[str | Subject]) -> None:
        client = self._client
        # The chroot comes first: the nodes above it may be closed to this session.
        if self.chroot and not await self._request(client.exists_async, self.chroot):
            parent = parent_of(self.chroot)
            await self._request(client.ensure_path_async, parent)
            await self._check_admitted(users, parent)
            with contextlib.suppress(AlreadyExists):
                await self._request(partial(client.create_async, acl=_acl(users)), self.chroot)
        await self._heartbeat()
        if client.default_acl == OPEN_ACL_UNSAFE:
            _log.warning(
                "every ZooKeeper client can read and change this cluster's metadata until you run"
                " `magnetar cluster protect`"
            )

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
        age_s = self._clock.monotonic_s() - self._proof_s
        fresh = self._state is SessionState.CONNECTED and age_s < self._timeout_s / 3
        return 0.0 if fresh else age_s

    def on_session(self, callback: Callable[[SessionState], None]) -> Cancel:
        return self._listeners.add(callback)

    async def get(self, path: str) -> Record:
        value, stat = await self._read(GetData, path)
        return Record(value or b"", stat.version)  # other programs can store null

    async def children(self, path: str) -> list[str]:
        names = await self._read(GetChildren, path)
        return sorted(names)

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        check_path(path)
        check_value(path, value)
        if path == "/":
            raise AlreadyExists("/ already exists")
        acl = self._client.default_acl or OPEN_ACL_UNSAFE
        step = Create(self._full(path), value, acl, EPHEMERAL if ephemeral else 0)
        try:
            if path.startswith(LEDGERS) and not ephemeral:
                # Only ledgers: other creations fail too often, which rolls their whole batch back.
                await self._transact([step], path, len(value))
            elif path.startswith(f"{TOPICS}/") and is_leaf(path):  # its bucket is often new
                await self._create_with_ancestors([parent_of(path)], step)
            else:
                await self._call(partial(self._send, step), path)
        except NotFound:
            ancestors = [path[:end] for end in range(1, len(path)) if path[end] == "/"]
            await self._create_with_ancestors(ancestors, step)
        return 0

    async def _create_with_ancestors(self, ancestors: list[str], step: Any) -> None:
        """Create those of the ancestors that are missing, and then the node, in one round trip."""
        timeout_s = await self._connected()
        steps = [Create(self._full(one), b"", step.acl, 0) for one in ancestors]
        responses = [self._request(partial(self._send, one), one.path) for one in (*steps, step)]
        *of_ancestors, outcome = await asyncio.gather(
            *(self._within(response, timeout_s) for response in responses), return_exceptions=True
        )
        if isinstance(outcome, NotFound):
            causes = (one for one in of_ancestors if not isinstance(one, AlreadyExists | NotFound))
            outcome = next((one for one in causes if isinstance(one, BaseException)), outcome)
        if isinstance(outcome, BaseException):
            raise outcome

    def _send(self, request: Any, _full: str) -> Any:
        return self._requests.send(request)

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        check_path(path)
        check_value(path, value)
        check_version(version)
        checks = self._checks(guard)
        await self._transact([*checks, SetData(self._full(path), value, version)], path, len(value))
        return version + 1

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        check_path(path)
        if path == "/":
            raise InvalidArgument("the root of the metadata cannot be deleted")
        if version is not None:
            check_version(version)
        expected = ANY_VERSION if version is None else version
        if guard is None:
            await self._call(lambda full: self._client.delete_async(full, expected), path)
            return
        advance = SetData(self._full(guard.path), b"", guard.version)
        steps = [*self._checks(guard.outer), advance, Delete(self._full(path), expected)]
        await self._transact(steps, path, 0)

    def _checks(self, guard: Guard | None) -> list[Any]:
        if guard is None:
            return []
        return [CheckVersion(self._full(guard.path), guard.version), *self._checks(guard.outer)]

    async def restrict(self, path: str, users: Collection[str | Subject]) -> bool:
        """Set a node's ACL so that only the given users have access.

        If `users` is empty, the node is opened to everyone instead. Returns whether the ACL
        changed. Raises NotFound.
        """
        wanted = _acl(users)
        found, _ = await self._call(self._client.get_acls_async, path)
        if found == wanted:
            return False
        await self._call(partial(self._client.set_acls_async, acls=wanted), path)
        return True

    async def admits_everybody(self, path: str) -> bool:
        """Return whether a node's ACL gives any right without a login. Raises NotFound."""
        acl, _ = await self._call(self._client.get_acls_async, path)
        return any(one.id.scheme == "world" and one.perms for one in acl)

    async def check_admitted(self, users: Collection[str | Subject]) -> None:
        """Raise Unauthorized if an ACL for these users would lock this session out."""
        await self._check_admitted(users, self.chroot or "/")

    async def _check_admitted(self, users: Collection[str | Subject], parent: str) -> None:
        """Raise Unauthorized if an ACL for `users` would lock this session out.

        Only lists that include a certificate are checked, because a certificate's subject must be
        spelled exactly as ZooKeeper spells it. To learn that spelling, the method creates a
        temporary node below `parent` with the ACL scheme `auth`. ZooKeeper fills that node's ACL
        with this session's identities.
        """
        if not any(isinstance(user, Subject) for user in users):
            return
        client, wanted = self._client, _acl(users)
        create = partial(client.create_async, acl=[make_acl("auth", "", all=True)], ephemeral=True)
        path = f"{parent.rstrip('/')}/magnetar-login-{self._session_id:x}"
        try:
            await self._request(create, path)
        except InvalidArgument:
            raise Unauthorized(
                "ZooKeeper received no client certificate from this process; add"
                " --tls-certificate, and check that zoo.cfg has ssl.clientAuth=need"
            ) from None
        own, _ = await self._request(client.get_acls_async, path)
        with contextlib.suppress(Unauthorized):  # then it ends with the session
            await self._request(client.delete_async, path)
        if not any(one in wanted for one in own):
            raise Unauthorized(
                "the logins in --metadata-credentials would lock this process out of ZooKeeper;"
                f" add the line `certificate {own[0].id.id}` to that file"
            )

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        check_path(path)
        is_first = not self._watches.is_watched(path)
        cancel = self._watches.add(path, callback, known)
        if is_first and self._state is SessionState.CONNECTED:
            self._arm(path)
        return partial(self._unwatch, path, cancel)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._listeners.clear()
        self._watches.clear()
        self._fail_unsent(kazoo_errors.ConnectionClosedError)
        self._ready.set()
        if self._heartbeat_task is not None:
            self._heartbeat_task.cancel()
            await asyncio.wait([self._heartbeat_task])
        # A silent server would hold kazoo for 10 s and more. Its threads are daemons, and so must
        # be this one: at its end, the process waits for the threads of the event loop.
        stopped = asyncio.Event()
        threading.Thread(target=self._stop_kazoo, args=[stopped], daemon=True).start()
        if self.silence_s() < MAX_SILENCE_S:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_TIMEOUT_S):
                    await stopped.wait()

    def _stop_kazoo(self, stopped: asyncio.Event) -> None:
        with contextlib.suppress(Exception):
            self._client.stop()
            self._client.close()
        self._window.to_loop(stopped.set)

    # Calls.

    async def _read(self, operation: Callable[[str, None], Any], path: str) -> Any:
        """Run a read request. Concurrent reads of a node share one.

        A node counts as missing only after ZooKeeper's `sync`, because the server may lag behind
        the leader. That takes a second round trip, unless the node is expected to be missing.
        """
        check_path(path)
        if not is_usually_absent(path):
            with contextlib.suppress(NotFound):
                return await self._shared(_Read(operation, path, needs_sync=False))
        return await self._shared(_Read(operation, path, needs_sync=True))

    async def _shared(self, read: _Read) -> Any:
        if read in self._reading:
            async with self._timeout():
                return await self._reads.join_next(read, partial(self._batched, read))
        self._reading.add(read)  # a lone read is not shared, because that costs a task
        try:
            return await self._batched(read)
        finally:
            self._reading.remove(read)

    async def _batched(self, read: _Read) -> Any:
        timeout_s = await self._connected()
        full = self._full(read.path)
        response, settle = self._new_response(full)
        operations = [read.operation(full, None)]
        self._gets.submit(Call(operations, len(full), response, settle, read.needs_sync))
        return await self._within(response, timeout_s)

    async def _transact(self, steps: list[Any], path: str, size_bytes: int) -> None:
        """Run `steps` atomically. Raises the error of the step that failed."""
        timeout_s = await self._connected()
        response, settle = self._new_response(path)
        self._writes.submit(Call(steps, size_bytes + 2 * len(self._full(path)), response, settle))
        for outcome in await self._within(response, timeout_s):
            if isinstance(outcome, Exception) and not isinstance(outcome, _NOT_THE_CAUSE):
                raise translate(outcome, path)

    async def _call(self, begin: Callable[[str], Any], path: str) -> Any:
        timeout_s = await self._connected()
        return await self._within(self._request(begin, self._full(path)), timeout_s)

    @property
    def _call_timeout_s(self) -> float:
        return max(self._timeout_s, MIN_CALL_TIMEOUT_S)

    def _no_response(self) -> ConnectionLoss:
        return ConnectionLoss(f"no response from ZooKeeper in {self._call_timeout_s:g} s")

    @contextlib.asynccontextmanager
    async def _timeout(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self._call_timeout_s):
                yield
        except TimeoutError:
            raise self._no_response() from None

    async def _connected(self) -> float:
        """Wait until the session is connected, and return the rest of the call's timeout."""
        if self._state is SessionState.CONNECTED and not self._closed:
            return self._call_timeout_s
        deadline_s = self._clock.monotonic_s() + self._call_timeout_s
        async with self._timeout():
            await self._wait_connected()
        return deadline_s - self._clock.monotonic_s()

    async def _within(self, response: asyncio.Future[Any], timeout_s: float) -> Any:
        def expire() -> None:
            if not response.done():
                response.set_exception(self._no_response())

        timer = response.get_loop().call_later(timeout_s, expire)  # cheaper than asyncio.timeout
        try:
            return await response
        finally:
            timer.cancel()

    async def _wait_connected(self) -> None:
        while not self._closed and self._state is not SessionState.CONNECTED:
            if self._state is SessionState.LOST:
                raise SessionExpired("the ZooKeeper session ended; a new one is being opened")
            await self._ready.wait()
        if self._closed:
            raise AlreadyClosed("the metadata session is closed")

    def _request(
        self, begin: Callable[[str], Any], full: str, *, is_heartbeat: bool = False
    ) -> asyncio.Future[Any]:
        """Pass a request to kazoo and return the future of its result."""
        response, settle = self._new_response(full)
        send = partial(begin, full)
        if is_heartbeat:
            self._window.send_now(send, settle)
        else:
            self._window.submit(send, settle, is_wanted=lambda: not response.done())
        return response

    def _new_response(self, path: str) -> tuple[asyncio.Future[Any], Settle]:
        """Return the future for a request that is about to be queued, and its callback.

        A response also proves that the session was alive when the request was queued.
        """
        response: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        queued_s = self._clock.monotonic_s()

        def settle(value: Any, error: BaseException | None) -> None:
            if error is None or isinstance(error, _PROOFS):
                self._proof_s = max(self._proof_s, queued_s)
            if response.done():
                return
            if error is None:
                response.set_result(value)
            else:
                response.set_exception(translate(error, path))

        return response, settle

    def _full(self, path: str) -> str:
        return path if not self.chroot else self.chroot + ("" if path == "/" else path)

    # Watches.

    def _arm(self, path: str, event: str | None = None, *, after_reconnect: bool = False) -> None:
        """Set the one-time watches on a node and its children, or those that `event` has consumed.

        The path's callbacks run once the watch is set. A failure needs no retry here: it means that
        the connection broke, and every reconnect sets all watches again.
        """
        node = event != EventType.CHILD
        # A deletion consumes both watches, and the node may already exist again.
        children = event != EventType.CHANGED and not is_leaf(path)

        def on_watch_set(value: Any, error: BaseException | None) -> None:
            if error is None and not children and not after_reconnect:
                self._watches.changed(path, _comparable_version(value, event))
            elif error is None or isinstance(error, kazoo_errors.NoNodeError):
                self._watches.changed(path)

        def is_watched() -> bool:
            return self._watches.is_watched(path)

        full, client = self._full(path), self._client
        requests = [self._requests.exists] if node else []
        requests += [client.get_children_async] if children else []
        for request in requests:
            self._window.submit(
                partial(request, full, watch=self._on_kazoo_event),
                on_watch_set if request is requests[-1] else _ignore,
                is_wanted=is_watched,
                in_background=after_reconnect,
            )

    def _unwatch(self, path: str, cancel: Cancel) -> None:
        """Cancel a callback. After a path's last one, remove its watches from the server too."""

        def is_wanted() -> bool:
            return self._removes_watches and not self._watches.is_watched(path)

        def on_removed(value: Any, error: BaseException | None) -> None:
            if isinstance(error, kazoo_errors.UnimplementedError):  # older than 3.5
                self._removes_watches = False

        was_watched = self._watches.is_watched(path)
        cancel()
        if was_watched and is_wanted() and self._state is SessionState.CONNECTED:
            send = partial(self._requests.send, RemoveWatches(self._client, self._full(path)))
            self._window.submit(send, on_removed, is_wanted=is_wanted, in_background=True)

    def _on_kazoo_event(self, event: WatchedEvent) -> None:
        if event.type != EventType.NONE:
            path = event.path.removeprefix(self.chroot) or "/"
            self._window.to_loop(self._fired, path, event.type)

    def _fired(self, path: str, event: str) -> None:
        """Renew the one-time watches that an event has consumed, and then run the callbacks."""
        if self._watches.is_watched(path) and self._state is SessionState.CONNECTED:
            self._arm(path, event)

    # The session.

    def _negotiated(self, timeout_ms: int, sent_s: float) -> None:
        """Pass the negotiated session timeout from kazoo's thread to the event loop.

        A timeout of 0 means that the server refused the session.
        """
        if timeout_ms > 0:
            self._window.to_loop(self._accepted, timeout_ms / 1000, sent_s)

    def _accepted(self, timeout_s: float, sent_s: float) -> None:
        self._timeout_s = timeout_s
        self._proof_s = max(self._proof_s, sent_s)

    def _on_kazoo_state(self, state: str) -> None:
        """Pass a state change from kazoo's thread to the event loop, without blocking."""
        session = self._client.client_id
        self._login_refused = self._client.client_state == KeeperState.AUTH_FAILED
        self._window.to_loop(self._follow, state, 0 if session is None else session[0])

    def _follow(self, state: str, session_id: int) -> None:
        if self._closed:
            return
        if state == KazooState.CONNECTED:
            self._session_id = session_id & 0xFFFF_FFFF_FFFF_FFFF
            self._state = SessionState.CONNECTED
            self._window.open()
            self._ready.set()
            self._listeners.fire(SessionState.CONNECTED)
            for path in self._watches.paths():
                self._arm(path, after_reconnect=True)
        elif state == KazooState.SUSPENDED:
            self._disconnect(SessionState.SUSPENDED)
        else:
            self._disconnect(SessionState.LOST)

    def _disconnect(self, state: SessionState) -> None:
        if self._state is state:
            return
        self._state = state
        self._window.pause()
        self._ready.clear()
        if state is SessionState.LOST:
            self._ready.set()
            self._fail_unsent(kazoo_errors.SessionExpiredError)
        self._listeners.fire(state)

    def _fail_unsent(self, make_error: Callable[[], BaseException]) -> None:
        self._writes.fail(make_error())
        self._gets.fail(make_error())
        self._window.fail(make_error)

    async def _send_heartbeats(self) -> None:
        """Send heartbeats, and drop the connection if the server stops responding."""
        while True:
            period_s = self._timeout_s / HEARTBEATS_PER_TIMEOUT
            if self._links.ended:
                await self._restart_client()
            if self._state is SessionState.CONNECTED:
                with contextlib.suppress(MagnetarError, TimeoutError):
                    async with asyncio.timeout(period_s):
                        await self._heartbeat()
                silence_s = self._clock.monotonic_s() - self._proof_s
                if silence_s > self._timeout_s * 2 / 3 and self._state is SessionState.CONNECTED:
                    self._drop_link()
            await asyncio.sleep(period_s)

    async def _heartbeat(self) -> None:
        client, root = self._client, self._full("/")
        if self._logs_in or self._uses_tls:
            acl, _ = await self._request(client.get_acls_async, root, is_heartbeat=True)
            # ZooKeeper admits a listed certificate even without --metadata-credentials.
            inherits = self._logs_in or any(one.id.scheme == "x509" for one in acl)
            client.default_acl = acl if inherits else None
        else:
            await self._request(client.exists_async, root, is_heartbeat=True)

    async def _restart_client(self) -> None:
        """Restart kazoo's thread after it has ended unexpectedly."""
        _log.error("the connection to ZooKeeper ended unexpectedly; opening another session")
        try:
            await asyncio.to_thread(self._client.start_async)
        except Exception as error:
            _log.error("could not open another session yet: %r", error)

    def _drop_link(self) -> None:
        """Close kazoo's socket, so that kazoo reports SUSPENDED and connects again."""
        sock = self._client._connection._socket
        if sock is not None:
            with contextlib.suppress(OSError):
                # An SSLSocket's own method would let kazoo's thread write without TLS.
                socket.socket.shutdown(sock, socket.SHUT_RDWR)


def _comparable_version(stat: Any, event: str | None) -> int | None:
    """Return the version at which a watch found its node, or None if all watchers must be called.

    Versions start again when a node is recreated, so they say nothing after a creation or deletion.
    """
    if stat is None:
        return ABSENT if event is None else None
    return stat.version if event in (None, EventType.CHANGED) else None


def _ignore(value: Any, error: BaseException | None) -> None:
    """Discard the result of a kazoo request. Pass this function as the callback if the result is
    not needed.
    """
