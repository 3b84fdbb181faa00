"""Simulated metadata: one linearizable tree, and sessions that fail as ZooKeeper's do.

A request may be lost before it is applied, or its response afterwards. The server ends a session
when its process has been silent for the timeout, or when a fault demands it. The process learns of
that only when it reconnects. test_store.py compares `MetadataTree` with the embedded store.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from magnetar.errors import (
    AlreadyClosed,
    AlreadyExists,
    BadVersion,
    ConnectionLoss,
    InvalidArgument,
    MetadataError,
    NotEmpty,
    NotFound,
    SessionExpired,
)
from metadata.store import (
    Guard,
    KnownVersion,
    Record,
    SessionState,
    check_path,
    check_value,
    parent_of,
)
from tests.sim.loop import SimLoop
from tests.sim.network import Fabric, Host
from tests.sim.trace import Trace

STORE_HOST = "zk"


@dataclass(slots=True)
class StoreTimes:
    """Delays in seconds, and the probability of losing a request."""

    delay_min_s: float = 0.0003
    delay_max_s: float = 0.002
    watch_delay_max_s: float = 0.01
    deadline_s: float = 1.0
    loss_chance: float = 0.0
    session_timeout_s: float = 2.0
    create_delay_s: float = 0.0
    """The time until a request to create a node is sent."""
    merge_delay_s: float = 0.0
    """The same for a schedule's merge, which creates a ledger before it reads its runs."""


class Node:
    """One node of the tree."""

    __slots__ = ("children", "session", "value", "version")

    def __init__(self, value: bytes, session: int) -> None:
        self.value = value
        self.version = 0
        self.session = session
        self.children: set[str] = set()


class MetadataTree:
    """A tree that applies one operation at a time and notifies observers of every write."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {"/": Node(b"", 0)}
        self.observers: list[Callable[[str, bytes | None, bytes | None], None]] = []
        self.touched: list[str] = []
        self.sessions: dict[int, float] = {}
        self._last_session = 0

    def copy(self) -> MetadataTree:
        """Return a copy without the ephemeral nodes, for a backup or a lagging replica."""
        made = MetadataTree()
        made.nodes = {}
        for path, node in self.nodes.items():
            if not node.session:
                copied = made.nodes[path] = Node(node.value, 0)
                copied.version = node.version
        for path in made.nodes:
            if path != "/":
                made.nodes[parent_of(path)].children.add(path.rpartition("/")[2])
        return made

    def set_back(self, backup: MetadataTree) -> None:
        """Replace the content with a backup, and end all sessions."""
        self.nodes = backup.copy().nodes
        self.sessions.clear()

    def open_session(self, now_s: float) -> int:
        self._last_session += 1
        self.sessions[self._last_session] = now_s
        return self._last_session

    def end_session(self, session: int) -> None:
        if self.sessions.pop(session, None) is None:
            return
        for path in [p for p, node in self.nodes.items() if node.session == session]:
            self._remove(path)

    def get(self, path: str) -> Record:
        node = self._node(path)
        return Record(node.value, node.version)

    def create(self, path: str, value: bytes, ephemeral: bool, session: int) -> int:
        check_path(path)
        check_value(path, value)
        if path in self.nodes:
            raise AlreadyExists(path)
        self._make_parents(parent_of(path))
        self._add(path, value, session if ephemeral else 0)
        return 0

    def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        check_value(path, value)
        self._check_guard(guard)
        node = self._node(path)
        if node.version != version:
            raise BadVersion(f"{path} is at version {node.version}, not {version}")
        before, node.value = node.value, value
        node.version += 1
        self.touched.append(path)
        self._notify(path, before, value)
        return node.version

    def delete(self, path: str, version: int | None, guard: Guard | None = None) -> None:
        self._check_guard(guard)
        node = self._node(path)
        if version is not None and node.version != version:
            raise BadVersion(f"{path} is at version {node.version}, not {version}")
        if node.children:
            raise NotEmpty(path)
        self._remove(path)
        if guard is not None:
            self.put(guard.path, b"", guard.version, None)

    def _check_guard(self, guard: Guard | None) -> None:
        if guard is not None and self._node(guard.path).version != guard.version:
            raise BadVersion(f"{guard.path} is not at version {guard.version}")
        if guard is not None:
            self._check_guard(guard.outer)

    def children(self, path: str) -> list[str]:
        return sorted(self._node(path).children)

    def _node(self, path: str) -> Node:
        check_path(path)
        node = self.nodes.get(path)
        if node is None:
            raise NotFound(path)
        return node

    def _make_parents(self, path: str) -> None:
        node = self.nodes.get(path)
        if node is None:
            self._make_parents(parent_of(path))
            self._add(path, b"", 0)
        elif node.session:
            raise InvalidArgument(f"{path} is ephemeral and takes no children")

    def _add(self, path: str, value: bytes, session: int) -> None:
        self.nodes[path] = Node(value, session)
        self.nodes[parent_of(path)].children.add(path.rpartition("/")[2])
        self.touched += [path, parent_of(path)]
        self._notify(path, None, value)

    def _remove(self, path: str) -> None:
        node = self.nodes.pop(path)
        self.nodes[parent_of(path)].children.discard(path.rpartition("/")[2])
        self.touched += [path, parent_of(path)]
        self._notify(path, node.value, None)

    def _notify(self, path: str, before: bytes | None, after: bytes | None) -> None:
        for observer in self.observers:
            observer(path, before, after)


class MetadataService:
    """The metadata server on the simulated network, with sessions and watches."""

    def __init__(
        self,
        loop: SimLoop,
        chance: random.Random,
        trace: Trace,
        fabric: Fabric,
        times: StoreTimes | None = None,
    ) -> None:
        self.loop = loop
        self.chance = chance
        self.trace = trace
        self.fabric = fabric
        self.times = times or StoreTimes()
        self.tree = MetadataTree()
        self.host = fabric.boot(STORE_HOST)
        self.stores: list[SimStore] = []
        self.up = True
        self.applied_unanswered = 0
        self.on_request: Callable[[str, str, tuple[Any, ...]], None] | None = None
        self.on_reply: Callable[[str, str, tuple[Any, ...]], None] | None = None
        self.loses: Callable[[str, tuple[Any, ...]], bool] = lambda _method, _arguments: False
        """Returns whether a request that arrives is lost, in addition to the random losses."""
        loop.after(self.times.session_timeout_s / 4, self._tick)

    def connect(self, host: Host) -> SimStore:
        """Open a session for one incarnation of a process."""
        store = SimStore(self, host)
        self.stores.append(store)
        return store

    def reachable(self, host: Host) -> bool:
        blocked = self.fabric.blocked
        return (
            self.up
            and host.alive
            and not blocked(host.name, STORE_HOST)
            and not blocked(STORE_HOST, host.name)
        )

    def expire(self, store: SimStore) -> None:
        """End a session on the server's side only."""
        self.trace.note("session expired", store.host.name)
        self.tree.end_session(store.session_id)
        self.flush_watches()

    def _tick(self) -> None:
        """Renew the sessions of reachable processes, and expire those that have timed out."""
        now_s = self.loop.time()
        for store in list(self.stores):
            last_contact_s = self.tree.sessions.get(store.session_id)
            if last_contact_s is None:
                if not store.host.alive:
                    self.stores.remove(store)
                continue
            if self.reachable(store.host) and not store.host.run_queue.paused:
                self.tree.sessions[store.session_id] = now_s
            elif not self.up:
                self.tree.sessions[store.session_id] = now_s  # its return renews all sessions
            elif now_s - last_contact_s > self.times.session_timeout_s:
                self.expire(store)
        self.loop.after(self.times.session_timeout_s / 4, self._tick)

    def call(self, store: SimStore, method: str, arguments: tuple[Any, ...]) -> Any:
        """Send a request, and return a future that completes in the caller's run queue."""
        loop, times, chance = self.loop, self.times, self.chance
        response: asyncio.Future[Any] = loop.create_future()
        session = store.session_id
        sent_s = loop.time()
        if self.on_request is not None:
            self.on_request(store.host.name, method, arguments)

        def settle(result: Any, error: Exception | None) -> None:
            if self.on_reply is not None:
                self.on_reply(store.host.name, method, arguments)
            if response.done():
                return
            if error is None:
                response.set_result(result)
            else:
                response.set_exception(error)
            if not isinstance(error, ConnectionLoss | SessionExpired):
                store.record_contact(sent_s)

        def reply(result: Any, error: Exception | None) -> None:
            loop.call_in(store.host.context, settle, result, error)

        def lose() -> None:
            late_s = times.deadline_s * chance.uniform(0.05, 1.0)
            loss = ConnectionLoss(f"{method} {arguments[0]}: no answer")
            loop.after(late_s, reply, None, loss)

        def apply() -> None:
            lost = store.lagging is not None and method not in ("get", "children")
            lost = lost or self.loses(method, arguments)
            if lost or not self.reachable(store.host) or chance.random() < times.loss_chance / 2:
                lose()
                return
            tree = store.lagging or self.tree
            result, error = self._apply(tree, session, method, arguments, store.host.name)
            if chance.random() < times.loss_chance / 2:
                if method in ("put", "create") and error is None:
                    self.applied_unanswered += 1
                lose()
                return
            loop.after(self._delay_s(), reply_unless_cut, result, error)

        def reply_unless_cut(result: Any, error: Exception | None) -> None:
            if self.reachable(store.host):
                reply(result, error)
            else:
                if method in ("put", "create") and error is None:
                    self.applied_unanswered += 1
                lose()

        delay_s = self._delay_s()
        if chance.random() < times.loss_chance:
            delay_s += chance.random() * 0.2
        # A session's requests are applied in the order in which they were sent.
        store.applied_until_s = max(store.applied_until_s, sent_s + delay_s)
        loop.call_at(store.applied_until_s, apply, context=loop.outside)
        return response

    def _delay_s(self) -> float:
        times = self.times
        return times.delay_min_s + (times.delay_max_s - times.delay_min_s) * self.chance.random()

    def _apply(
        self, tree: MetadataTree, session: int, method: str, arguments: tuple[Any, ...], who: str
    ) -> tuple[Any, Exception | None]:
        if session not in self.tree.sessions:
            return None, SessionExpired(f"{method} {arguments[0]}: the session has ended")
        if method == "create":
            arguments = (*arguments, session)
        try:
            result = getattr(tree, method)(*arguments)
        except (MetadataError, InvalidArgument) as error:
            self.trace.note(f"meta {who} {method} {arguments[0]}", type(error).__name__)
            return None, error
        if method not in ("get", "children"):
            self.trace.note(f"meta {who} {method} {arguments[0]}", "ok")
            self.flush_watches()
        return result, None

    def flush_watches(self) -> None:
        touched, self.tree.touched = self.tree.touched, []
        for store in self.stores:
            for path in touched:
                if path in store.watches:
                    late_s = self.times.watch_delay_max_s * self.chance.random()
                    self.loop.after(late_s, store.fire_later, path)


class SimStore:
    """The `MetadataStore` of one incarnation of a process."""

    def __init__(self, service: MetadataService, host: Host) -> None:
        self._service = service
        self.host = host
        self._loop = service.loop
        self.session_id = service.tree.open_session(self._loop.time())
        self.state = SessionState.CONNECTED
        self._proof_s = self._loop.time()
        self._callbacks: list[Callable[[SessionState], None]] = []
        self.watches: dict[str, list[Callable[[], None]]] = {}
        self._pending: set[str] = set()
        self._missed = False
        """Whether a watch fired while the service was unreachable, perhaps between two pings."""
        self._closed = False
        self.applied_until_s = 0.0
        self.lagging: MetadataTree | None = None
        """The stale tree of a server that does not know yet that its leader was replaced."""
        self._loop.call_at(
            self._loop.time() + self.session_timeout_s / 3, self._ping, context=host.context
        )

    @property
    def checks_outer_guards(self) -> bool:
        return True

    @property
    def session_timeout_s(self) -> float:
        return self._service.times.session_timeout_s

    def silence_s(self) -> float:
        silence_s = self._loop.time() - self._proof_s
        fresh = silence_s < self.session_timeout_s / 3
        return 0.0 if fresh and self.state is SessionState.CONNECTED else silence_s

    def record_contact(self, sent_s: float) -> None:
        """Record a response, which proves that the session was alive when the request was sent."""
        self._proof_s = max(self._proof_s, sent_s)

    def on_session(self, callback: Callable[[SessionState], None]) -> Callable[[], None]:
        self._callbacks.append(callback)
        return lambda: self._callbacks.remove(callback) if callback in self._callbacks else None

    def _ping(self) -> None:
        if self._closed:
            return
        service = self._service
        if not service.reachable(self.host):
            self._become(SessionState.SUSPENDED)
        elif self.session_id in service.tree.sessions:
            self.record_contact(self._loop.time())
            if self.state is not SessionState.CONNECTED or self._missed:
                self._become(SessionState.CONNECTED)
                self._fire_all()
        else:
            self._become(SessionState.LOST)
            self.session_id = service.tree.open_session(self._loop.time())
            self.record_contact(self._loop.time())
            self._become(SessionState.CONNECTED)
            self._fire_all()
        late_s = self.session_timeout_s / 3 * (0.7 + 0.6 * service.chance.random())
        self._loop.call_at(self._loop.time() + late_s, self._ping, context=self.host.context)

    def _become(self, state: SessionState) -> None:
        if state is not self.state:
            self.state = state
            for callback in list(self._callbacks):
                callback(state)

    def catch_up(self) -> None:
        """End the lag and fire all watches, as a reconnect does."""
        self.lagging = None
        self._fire_all()

    def _fire_all(self) -> None:
        self._missed = False
        for path in list(self.watches):
            self.fire_later(path)

    def fire_later(self, path: str) -> None:
        """Schedule the watches of a path. One call covers all changes made before it runs."""
        if path not in self._pending and self.host.alive:
            if not self._service.reachable(self.host):
                self._missed = True
                return
            self._pending.add(path)
            self._loop.call_in(self.host.context, self._fire, path)

    def _fire(self, path: str) -> None:
        self._pending.discard(path)
        for callback in list(self.watches.get(path, ())):
            callback()

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Callable[[], None]:
        self.watches.setdefault(path, []).append(callback)

        def cancel() -> None:
            callbacks = self.watches.get(path, [])
            if callback in callbacks:
                callbacks.remove(callback)
                if not callbacks:
                    del self.watches[path]

        return cancel

    async def get(self, path: str) -> Record:
        record: Record = await self._call("get", path)
        return record

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        times = self._service.times
        is_merge = asyncio.current_task().get_name() == "schedule merge"
        if delay_s := times.merge_delay_s if is_merge else times.create_delay_s:
            await asyncio.sleep(delay_s)
        version: int = await self._call("create", path, value, ephemeral)
        return version

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        new_version: int = await self._call("put", path, value, version, guard)
        return new_version

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        await self._call("delete", path, version, guard)

    async def children(self, path: str) -> list[str]:
        names: list[str] = await self._call("children", path)
        return names

    async def _call(self, method: str, *arguments: Any) -> Any:
        if self._closed:
            raise AlreadyClosed("this metadata session was closed")
        return await self._service.call(self, method, arguments)

    async def close(self) -> None:
        self._closed = True
        self._service.tree.end_session(self.session_id)
        self._service.flush_watches()
