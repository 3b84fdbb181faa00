"""A node for each namespace that tells watchers to read again: topics were created, deleted or got
more partitions.

It is written after the change, so whoever reads the topics after the callback sees the change. If
it could not be written, the regular re-reading of the watchers makes up for it.
"""

from __future__ import annotations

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
"""The version of the node contains all information."""


class _Writes:
    """The writes of one process to one node."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self.begun = self.last_done = 0


class TopicGenerations:
    """Reports changes of a namespace's topics, and watches for them."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._writes: WeakValueDictionary[str, _Writes] = WeakValueDictionary()

    async def advance(self, tenant: str, namespace: str) -> None:
        """Call every watcher. Raises ConnectionLoss, SessionExpired."""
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
        except (BadVersion, NotFound):
            return  # as above

    def watch(self, tenant: str, namespace: str, callback: Callable[[], None]) -> Cancel:
        """Call back after changes, and after a reconnect."""
        return self._store.watch(paths.topic_generation(tenant, namespace), callback)
