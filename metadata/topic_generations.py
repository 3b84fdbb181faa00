"""Signals to watchers that a namespace's topics were created, deleted or given more partitions.

Each namespace has one signal node, which is written after each such change. A watcher therefore
sees the change if it reads the topics in its callback. If the node cannot be written, watchers
notice the change at their next periodic read.
"""

import asyncio
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

from magnetar.errors import AlreadyExists, BadVersion, NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import encode_record
from metadata.store import Cancel, MetadataStore

GENERATION: Final = encode_record({})
"""The value of the node that signals changes to a namespace's topics.

The value has no fields. Watchers react to each write of the node, and never read it.
"""


class _Writes:
    """Lets this process's writes to one node run one at a time, and counts them."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self.begun = self.last_done = 0


class TopicGenerations:
    """Signals and watches changes to the list of topics in a namespace."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._writes: WeakValueDictionary[str, _Writes] = WeakValueDictionary()

    async def advance(self, tenant: str, namespace: str) -> None:
        """Notify all watchers that the namespace's topics have changed. Raises ConnectionLoss or
        SessionExpired.
        """
        path = paths.topic_generation(tenant, namespace)
        writes = self._writes.setdefault(path, _Writes())
        too_early = writes.begun
        async with writes.turn:
            if writes.last_done <= too_early:  # any write that began after this call will do
                writes.begun += 1
                await self._write(path)
                writes.last_done = writes.begun

    async def _write(self, path: str) -> None:
        try:
            version = (await self._store.get(path)).version
        except NotFound:
            try:
                await create_settled(self._store, path, GENERATION)
            except AlreadyExists:
                return  # created after our change, so its watchers see the change too
            return
        try:
            await put_settled(self._store, path, GENERATION, version)
        except BadVersion, NotFound:
            return  # as above

    def watch(self, tenant: str, namespace: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after a namespace's topics change, and after a reconnect."""
        return self._store.watch(paths.topic_generation(tenant, namespace), callback)
