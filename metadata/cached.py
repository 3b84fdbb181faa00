"""A read-only `MetadataStore` that asks the real store for a node once per change.

    not cached ──read──▶ watched, then read ──▶ cached ──its watch fires──▶ not cached

Only existing nodes are watched: that a node is absent follows from the children of its parent. The
watch ends with the first change, so a deleted node leaves nothing behind.

A result, including NotFound, may lack the latest changes, and is returned even while the store is
unreachable. Use it to find work or to route clients, and read the real store before a write.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import NotFound, NotSupported
from metadata.store import Cancel, Guard, KnownVersion, MetadataStore, Record, SessionState

MAX_NODES: Final = 200_000
MAX_BYTES: Final = 128 << 20
"""At either limit, further nodes are read from the real store each time. Evicting would not help,
because scans read all nodes in turn.
"""
READS_AT_ONCE: Final = 64


@dataclass(eq=False, slots=True)
class _Node:
    path: str
    cancel: Cancel | None = None
    is_watched: bool = False
    """False until the watch is set, because a new watch may fire without a change."""
    record: Record | None = None
    children: dict[str, None] | None = None
    decoded: tuple[object, object] | None = None
    """The last function that decoded the record, and its result."""
    size_bytes: int = 0

    def unwatch(self) -> None:
        if self.cancel is not None:
            self.cancel()
            self.cancel = None


class CachedStore:
    """Caches the values and children of nodes. Writes raise NotSupported."""

    def __init__(self, store: MetadataStore, *, max_nodes: int = MAX_NODES) -> None:
        self._store = store
        self._max_nodes = max_nodes
        self._nodes: dict[str, _Node] = {}
        self._size_bytes = 0
        self._changes = Counter[str]()
        self._callbacks: list[Callable[[], None]] = []
        self._calls = SharedCalls[object, Any]()
        self._reading = asyncio.Semaphore(READS_AT_ONCE)
        self._stop_following = store.on_session(self._session_changed)

    def __len__(self) -> int:
        return len(self._nodes)

    async def catch_up(self) -> None:
        """Wait for the watches of earlier changes to fire. Raises MetadataError.

        ZooKeeper's event arrives before the first response, and its watch is renewed and reported
        before the second.
        """
        await self._round_trip()
        await self._round_trip()

    def changes(self, *folders: str) -> int:
        """Return a number that grows when a result from these top-level folders may be outdated."""
        return sum(self._changes[_top(folder)] for folder in ("/", *folders))

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        """Call `callback` whenever a cached result becomes outdated, in any folder."""
        self._callbacks.append(callback)
        return partial(self._callbacks.remove, callback)

    async def decoded[Value](self, path: str, decode: Callable[[bytes], Value]) -> Value:
        """Return a node's decoded value, which is cached too. Raises NotFound."""
        record = await self.get(path)
        node = self._nodes.get(path)
        if node is None or node.record is not record:
            return decode(record.value)
        if node.decoded is None or node.decoded[0] is not decode:
            node.decoded = decode, decode(record.value)
        return cast("Value", node.decoded[1])

    def stop(self) -> None:
        """Cancel all watches. Later reads go to the real store."""
        self._max_nodes = 0
        self._stop_following()
        self._drop_all()

    async def _names(self, path: str) -> Collection[str]:
        node = self._nodes.get(path)
        if node is not None and node.children is not None:
            return node.children
        return await self._load(path, self._read_children)

    async def _load[Value](self, path: str, read: Callable[[_Node], Awaitable[Value]]) -> Value:
        parent, _, name = path.rpartition("/")
        parent = parent or "/"
        asks_parent = name and (parent in self._nodes or not self._is_full())
        if asks_parent and name not in await self._names(parent):
            raise NotFound(f"{path} does not exist")
        node = self._nodes.get(path)
        if node is None and self._is_full():
            self._changes[_top(path)] += 1
            return await read(_Node(path))
        if node is None:
            node = self._nodes[path] = _Node(path)
        try:
            call = partial(self._watch_and_read, node, read)
            return cast("Value", await self._calls.join((node, read), call))
        except BaseException:
            self._drop(node)
            raise

    async def _watch_and_read[Value](
        self, node: _Node, read: Callable[[_Node], Awaitable[Value]]
    ) -> Value:
        async with self._reading:
            if not node.is_watched and self._is_current(node):
                if node.cancel is None:  # its value and its children may be read at the same time
                    node.cancel = self._store.watch(node.path, partial(self._fired, node))
                await self._round_trip()
                node.is_watched = True
            return await read(node)

    async def _read_record(self, node: _Node) -> Record:
        record = node.record = await self._store.get(node.path)
        self._count(node, len(record.value))
        return record

    async def _read_children(self, node: _Node) -> Collection[str]:
        names = node.children = dict.fromkeys(await self._store.children(node.path))
        self._count(node, sum(map(len, names)))
        return names

    async def _round_trip(self) -> None:
        await self._calls.join_next(None, partial(self._store.get, "/"))

    def _count(self, node: _Node, size_bytes: int) -> None:
        if self._is_current(node):
            node.size_bytes += size_bytes
            self._size_bytes += size_bytes

    def _is_current(self, node: _Node) -> bool:
        return self._nodes.get(node.path) is node

    def _is_full(self) -> bool:
        return len(self._nodes) >= self._max_nodes or self._size_bytes >= MAX_BYTES

    def _fired(self, node: _Node) -> None:
        if node.is_watched:
            self._drop(node)

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.CONNECTED:
            self._drop_all()
            return
        # Cancelling needs no request now, and saves renewing the watches after the reconnect.
        for node in self._nodes.values():
            node.unwatch()

    def _drop_all(self) -> None:
        for node in [*self._nodes.values()]:
            self._drop(node)

    def _drop(self, node: _Node) -> None:
        if self._is_current(node):
            del self._nodes[node.path]
            self._size_bytes -= node.size_bytes
            self._changes[_top(node.path)] += 1
            node.unwatch()
            for callback in self._callbacks:
                callback()

    # -- MetadataStore -------------------------------------------------------------------------

    @property
    def session_id(self) -> int:
        return self._store.session_id

    @property
    def checks_outer_guards(self) -> bool:
        return self._store.checks_outer_guards

    @property
    def session_timeout_s(self) -> float:
        return self._store.session_timeout_s

    @property
    def state(self) -> SessionState:
        return self._store.state

    def silence_s(self) -> float:
        return self._store.silence_s()

    def on_session(self, callback: Callable[[SessionState], None]) -> Cancel:
        return self._store.on_session(callback)

    async def get(self, path: str) -> Record:
        node = self._nodes.get(path)
        if node is not None and node.record is not None:
            return node.record
        return await self._load(path, self._read_record)

    async def children(self, path: str) -> list[str]:
        return [*await self._names(path)]

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        raise _read_only(path)

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        raise _read_only(path)

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        raise _read_only(path)

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        return self._store.watch(path, callback, known)

    async def close(self) -> None:
        self.stop()


def _top(path: str) -> str:
    return path.split("/", 2)[1]


def _read_only(path: str) -> NotSupported:
    return NotSupported(f"cannot write {path} through the cache of the metadata; use the store")
