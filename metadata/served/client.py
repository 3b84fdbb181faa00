"""A client session with the metadata server.

One task maintains the connection. The task connects, sends HELLO with the previous session id, and
sends heartbeats. It reconnects when the connection breaks, or when two thirds of the session
timeout pass without a response.

Each call waits for a connection and then for its response, up to a deadline. If the connection
breaks after the request was sent, the call raises ConnectionLoss. The server may still have applied
that request.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    ConnectionLoss,
    InvalidFrame,
    MagnetarError,
    NotSupported,
    SessionExpired,
    Unauthorized,
)
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, Network
from metadata.callbacks import Callbacks, Watches
from metadata.credentials import Login
from metadata.embedded.store import DEFAULT_SESSION_TIMEOUT_S
from metadata.served.link import ServedLink
from metadata.served.login import log_in
from metadata.served.server import MetadataServer
from metadata.served.wire import (
    MAGIC,
    NO_VERSION,
    PROTOCOL_VERSION,
    Reply,
    Request,
    RequestKind,
    decode_names,
)
from metadata.store import (
    Cancel,
    Guard,
    KnownVersion,
    Record,
    SessionState,
    check_path,
    check_value,
)
from metadata.tree import NO_SESSION, check_version

__all__ = ["MetadataServer", "ServedStore"]

HEARTBEATS_PER_TIMEOUT: Final = 6
RECONNECT_DELAY_S: Final = 0.05
MAX_RECONNECT_DELAY_S: Final = 0.5
MIN_CALL_TIMEOUT_S: Final = 2.0


class ServedStore:
    """A `MetadataStore` session with a metadata server. Create it with `connect`."""

    def __init__(
        self,
        network: Network,
        address: Address,
        clock: Clock,
        session_timeout_s: float,
        login: Login | None = None,
    ) -> None:
        self._login = login
        self._network = network
        self._address = address
        self._clock = clock
        self._timeout_s = session_timeout_s
        self._session_id = NO_SESSION
        self._state = SessionState.SUSPENDED
        self._proof_s = clock.monotonic_s()
        self._listeners: Callbacks[[SessionState]] = Callbacks()
        self._watches = Watches()
        self._link: ServedLink | None = None
        self._ready = asyncio.Event()
        self._refusal: MagnetarError | None = None
        self._failure: MagnetarError | None = None
        self._session_task: asyncio.Task[None] | None = None
        self._closed = False

    @classmethod
    async def connect(
        cls,
        network: Network,
        address: Address,
        clock: Clock,
        session_timeout_s: float = DEFAULT_SESSION_TIMEOUT_S,
        login: Login | None = None,
    ) -> ServedStore:
        """Open a session.

        Raises ConnectionFailed if no server responds within the session timeout, Unauthorized if
        the login is refused, and InvalidFrame or NotSupported if the server speaks another
        protocol.
        """
        store = cls(network, address, clock, session_timeout_s, login)
        store._session_task = asyncio.create_task(
            store._maintain_session(), name="metadata session"
        )
        try:
            async with asyncio.timeout(max(session_timeout_s, MIN_CALL_TIMEOUT_S)):
                await store._ready.wait()
        except TimeoutError:
            await store.close()
            why = "" if store._failure is None else f": {store._failure}"
            if isinstance(store._failure, ConnectionLoss):
                why += "; if it requires TLS, add --tls-certificate and --tls-trust-certs"
            raise ConnectionFailed(f"no metadata server answered at {address}{why}") from None
        except BaseException:
            await store.close()
            raise
        if store._refusal is not None:
            refusal = store._refusal
            await store.close()
            raise refusal
        return store

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def checks_outer_guards(self) -> bool:
        return False  # a request has room for one guard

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
        reply = await self._call(RequestKind.GET, path)
        return Record(reply.body, reply.version)

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        check_value(path, value)
        reply = await self._call(RequestKind.CREATE, path, value, ephemeral=ephemeral)
        return reply.version

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        check_value(path, value)
        check_version(version)
        reply = await self._call(RequestKind.PUT, path, value, version, guard=guard)
        return reply.version

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        if version is not None:
            check_version(version)
        await self._call(
            RequestKind.DELETE,
            path,
            version=NO_VERSION if version is None else version,
            guard=guard,
        )

    async def children(self, path: str) -> list[str]:
        return decode_names((await self._call(RequestKind.CHILDREN, path)).body)

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        check_path(path)
        if self._link is not None and not self._watches.is_watched(path):
            self._link.send(RequestKind.WATCH, path)
        cancel_callback = self._watches.add(path, callback)

        def cancel() -> None:
            was_watched = self._watches.is_watched(path)
            cancel_callback()
            if self._link is not None and was_watched and not self._watches.is_watched(path):
                self._link.send(RequestKind.UNWATCH, path)

        return cancel

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._listeners.clear()
        self._watches.clear()
        if self._link is not None:
            with contextlib.suppress(MagnetarError, TimeoutError):
                async with asyncio.timeout(MIN_CALL_TIMEOUT_S):
                    await self._link.call(RequestKind.CLOSE)
        task, self._session_task = self._session_task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
        self._ready.set()

    async def _call(
        self,
        kind: RequestKind,
        path: str,
        value: bytes = b"",
        version: int = NO_VERSION,
        *,
        ephemeral: bool = False,
        guard: Guard | None = None,
    ) -> Reply:
        check_path(path)
        timeout_s = max(self._timeout_s, MIN_CALL_TIMEOUT_S)
        try:
            async with asyncio.timeout(timeout_s):
                link = await self._wait_for_link()
                request = Request(
                    kind, link.next_request_id(), path, value, version, ephemeral, guard=guard
                )
                return await link.exchange(request)
        except TimeoutError:
            raise ConnectionLoss(
                f"no response from the metadata server at {self._address} in {timeout_s:g} s"
            ) from None

    async def _wait_for_link(self) -> ServedLink:
        while True:
            if self._closed:
                raise AlreadyClosed("the metadata session is closed")
            if self._state is SessionState.LOST:
                raise SessionExpired("the metadata session ended; a new one is being opened")
            if self._link is not None:
                return self._link
            await self._ready.wait()

    # Maintaining the session.

    async def _maintain_session(self) -> None:
        backoff = Backoff(None, RECONNECT_DELAY_S, MAX_RECONNECT_DELAY_S)
        while True:
            link = ServedLink(self._clock, self._on_event, self._on_proof)
            try:
                await self._open(link)
                backoff.reset()
                await self._heartbeats(link)
                error = link.refusal
            except MagnetarError as failure:
                error = self._failure = failure
            finally:
                self._link = None
                self._ready.clear()
                link.close(ConnectionLoss("the connection to the metadata server was closed"))
            is_first = self._session_id == NO_SESSION and self._state is not SessionState.LOST
            if is_first and isinstance(error, InvalidFrame | NotSupported | Unauthorized):
                self._refusal = error
                self._ready.set()
                return
            if isinstance(error, Unauthorized) and self._login is not None:
                self._login = self._login.read_again()
            if isinstance(error, SessionExpired):
                self._session_id = NO_SESSION
                self._enter(SessionState.LOST)
                continue
            if self._state is SessionState.CONNECTED:
                self._enter(SessionState.SUSPENDED)
            await asyncio.sleep(backoff.next_s())

    async def _open(self, link: ServedLink) -> None:
        """Connect to the server, log in, and open or resume the session. Raises the error of the
        step that fails.
        """
        try:
            async with asyncio.timeout(self._timeout_s):
                await link.open(self._network, self._address, self._timeout_s)
                if self._login is not None:
                    await log_in(link, self._login)
                welcome = await link.exchange(
                    Request(
                        RequestKind.HELLO,
                        link.next_request_id(),
                        value=MAGIC,
                        version=PROTOCOL_VERSION,
                        session_id=self._session_id,
                        timeout_ms=round(self._timeout_s * 1000),
                    )
                )
        except TimeoutError:
            raise ConnectionLoss("the metadata server does not respond") from None
        self._session_id = welcome.session_id
        self._timeout_s = welcome.timeout_ms / 1000
        self._link = link
        for path in self._watches.paths():
            link.send(RequestKind.WATCH, path)
        self._ready.set()
        if self._state is not SessionState.CONNECTED:
            self._enter(SessionState.CONNECTED)
        self._watches.all_changed()

    async def _heartbeats(self, link: ServedLink) -> None:
        """Send heartbeats until the connection closes or the server is silent for too long."""
        while not link.is_closed:
            link.send(RequestKind.HEARTBEAT)
            await link.wait_closed(self._timeout_s / HEARTBEATS_PER_TIMEOUT)
            if self._clock.monotonic_s() - self._proof_s > self._timeout_s * 2 / 3:
                return

    def _on_event(self, path: str) -> None:
        self._watches.changed(path)

    def _on_proof(self, sent_s: float) -> None:
        self._proof_s = max(self._proof_s, sent_s)

    def _enter(self, state: SessionState) -> None:
        self._state = state
        self._listeners.fire(state)
