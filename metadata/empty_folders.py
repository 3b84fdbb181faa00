"""Deletes the folders that a deleted namespace or tenant leaves.

Only empty folders and the namespace's generation are deleted. That is harmless even if it has been
recreated: a folder is created with its next node, and a deleted generation notifies its watchers.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from magnetar.concurrency.together import for_each
from magnetar.errors import MetadataError, NotEmpty, NotFound
from magnetar.links.backoff import Backoff
from metadata import paths
from metadata.batching import BATCH_SIZE, in_batches
from metadata.bucket_guards import delete_empty_buckets
from metadata.store import MetadataStore, child_names
from serverlib.background_work import BackgroundWork

PAUSE_S: Final = 1.5
"""The time between two rounds, in which writers of topics can repeat their writes."""
MAX_PAUSE_S: Final = 600.0
NAMES_PER_ROUND: Final = 128
MAX_WAITING: Final = 100_000
"""Beyond this many waiting names, new ones are ignored."""

_log = logging.getLogger(__name__)


class EmptyFolders:
    """Deletes folders in the background. Those that still wait when the process ends stay."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._waiting: dict[str, None] = {}
        self._has_work = asyncio.Event()

    def delete_soon(self, name: str) -> None:
        """Schedule the deletion of the folders of TENANT or TENANT/NAMESPACE."""
        if len(self._waiting) < MAX_WAITING:
            self._waiting[name] = None
            self._has_work.set()

    async def run(self, background: BackgroundWork) -> None:
        """Delete the scheduled folders until cancelled."""
        backoff = Backoff(None, 2 * PAUSE_S, MAX_PAUSE_S)
        while True:
            if not self._waiting:
                self._has_work.clear()
                await self._has_work.wait()
            names = [*islice(self._waiting, NAMES_PER_ROUND)]
            for name in names:
                del self._waiting[name]
            job = background.begin()
            try:
                await self.delete(names)
                backoff.reset()
                pause_s = PAUSE_S
            except MetadataError as error:
                _log.info("empty folders of the metadata will be deleted later: %s", error)
                self._waiting |= dict.fromkeys(names)
                pause_s = backoff.next_s()
            await job.step(len(names) * len(paths.NAMESPACE_ROOTS))
            await background.clock.sleep(pause_s)

    async def delete(self, names: list[str]) -> None:
        """Delete the folders of these tenants and namespaces now. Raises MetadataError."""
        for root in paths.NAMESPACE_ROOTS:
            try:
                await self._store.get(root)
            except NotFound:
                continue
            await self._delete_in(root, names)

    async def _delete_in(self, root: str, names: list[str]) -> None:
        tenants = [paths.folder_of(root, name) for name in names if "/" not in name]
        named = [paths.folder_of(root, *name.split("/")) for name in names if "/" in name]
        namespaces = sorted({*named, *await self._children(tenants)})
        if root in paths.BUCKETED_ROOTS:
            await self._delete_empty(await self._children(namespaces))
        elif (
            root in paths.GUARDED_ROOTS
            and self._store.checks_outer_guards
            and (buckets := await self._children(namespaces))
        ):
            await delete_empty_buckets(self._store, root, buckets)
        await self._delete_empty(namespaces)
        await self._delete_empty(tenants)

    async def _children(self, folders: list[str]) -> list[str]:
        listed = in_batches(partial(child_names, self._store), folders)
        return [f"{folder}/{name}" async for folder, names in listed for name in names]

    async def _delete_empty(self, folders: list[str]) -> None:
        async def delete(folder: str) -> None:
            with suppress(NotFound, NotEmpty):
                await self._store.delete(folder)

        await for_each(delete, folders, at_once=BATCH_SIZE)
