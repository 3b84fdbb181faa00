"""A cache for nodes that a background job reads periodically.

A watch costs requests at every change, and polling costs them even without one. So a node is read
each time while it keeps changing, and is watched once two reads have had the same result.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from metadata.store import Cancel, MetadataStore, child_names

MAX_NODES: Final = 16_384
"""Above this number, the node that was added first is evicted."""


@dataclass(slots=True)
class _Node[Value]:
    value: Value
    cancel: Cancel | None = None
    events: int = 0
    is_current: bool = False


class PolledNodes[Value]:
    """Returns what `read` returns for a path. The result lags by the delay of a watch."""

    def __init__(self, store: MetadataStore, read: Callable[[str], Awaitable[Value]]) -> None:
        self._store = store
        self._read = read
        self._nodes: dict[str, _Node[Value]] = {}

    async def get(self, path: str) -> Value:
        node = self._nodes.get(path)
        if node is None:
            value = await self._read(path)
            if len(self._nodes) >= MAX_NODES:
                self.forget(next(iter(self._nodes)))
            self._nodes.setdefault(path, _Node(value))
            return value
        if node.is_current:
            return node.value
        was_watched = node.cancel is not None
        events = node.events
        value = await self._read(path)
        if node.cancel is None and value == node.value and self._nodes.get(path) is node:
            node.cancel = self._store.watch(path, partial(self._changed, path, node))
        node.value = value
        node.is_current = was_watched and node.events == events
        return value

    def forget(self, path: str) -> None:
        node = self._nodes.pop(path, None)
        if node is not None and node.cancel is not None:
            node.cancel()

    def clear(self) -> None:
        """Cancel all watches. The cache stays usable."""
        for path in [*self._nodes]:
            self.forget(path)

    def _changed(self, path: str, node: _Node[Value]) -> None:
        node.events += 1
        if node.is_current or node.events > 1:  # a new watch may fire once without a change
            self.forget(path)


class PolledFolders(PolledNodes[str]):
    """Caches the children of folders. They are joined, which takes a tenth of the memory."""

    def __init__(self, store: MetadataStore) -> None:
        super().__init__(store, self._joined_names)

    async def children(self, path: str) -> list[str]:
        """Return the sorted names in a folder, or an empty list if it does not exist."""
        joined = await self.get(path)
        return joined.split("/") if joined else []

    async def _joined_names(self, path: str) -> str:
        return "/".join(await child_names(self._store, path))
