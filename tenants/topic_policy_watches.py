"""Reads and watches the policies that topics have of their own.

In many namespaces no topic has any, and the folder for them does not exist. All topics of such a
namespace share one watch on that folder, and concurrent loads share their reads of it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import NotFound
from metadata import paths
from metadata.store import Cancel, MetadataStore
from metadata.tenants import PolicyRepository


@dataclass(eq=False, slots=True)
class _Folder:
    """The folder of one namespace, while any of its topics is watched."""

    path: str
    cancel: Cancel | None = None
    exists: bool = False
    callbacks: dict[str, Callable[[], None]] = field(default_factory=dict)
    own_watches: dict[str, Cancel] = field(default_factory=dict)


class TopicPolicyWatches:
    """Topics are given by their full names. Each may have one watch at a time."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._policies = PolicyRepository(store)
        self._folders: dict[str, _Folder] = {}
        self._reads: SharedCalls[_Folder, None] = SharedCalls()

    def watch(self, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` when the result of the last `read` may be outdated."""
        path = _folder_of(name)
        folder = self._folders.get(path)
        if folder is None:
            folder = self._folders[path] = _Folder(path)
            folder.cancel = self._store.watch(path, partial(_folder_changed, folder))
        folder.callbacks[name] = callback
        return partial(self._unwatch, folder, name)

    async def read(self, name: str) -> Mapping[str, Any]:
        """Return a topic's own policies, which may be none. Raises MetadataError."""
        folder = self._folders.get(_folder_of(name))
        if folder is not None:
            if not folder.exists:
                await self._reads.join_next(folder, partial(self._look_for, folder))
            if not folder.exists:
                return {}
            if name in folder.callbacks and name not in folder.own_watches:
                folder.own_watches[name] = self._policies.watch_topic(name, folder.callbacks[name])
        try:
            return (await self._policies.get_topic(name))[0].policies
        except NotFound:
            return {}

    async def _look_for(self, folder: _Folder) -> None:
        try:
            await self._store.get(folder.path)
        except NotFound:
            return
        folder.exists = True

    def _unwatch(self, folder: _Folder, name: str) -> None:
        del folder.callbacks[name]
        if name in folder.own_watches:
            folder.own_watches.pop(name)()
        if not folder.callbacks and folder.cancel is not None:
            folder.cancel()
            del self._folders[folder.path]


def _folder_changed(folder: _Folder) -> None:
    for name, callback in [*folder.callbacks.items()]:
        if name not in folder.own_watches:
            callback()


def _folder_of(name: str) -> str:
    return paths.topic_policies(name).rsplit("/", 2)[0]
