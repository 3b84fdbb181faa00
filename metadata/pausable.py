"""A `MetadataStore` that can list the nodes it writes, and pause its writes, for a backup (B1)."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from magnetar.errors import AlreadyExists, BadVersion, NotEmpty, NotFound
from metadata import paths
from metadata.store import Cancel, Guard, KnownVersion, MetadataStore, Record, SessionState

MAX_CHANGES: Final = 50_000
"""With more changed nodes than this, tracking ends."""


class PausableStore:
    """Passes each call on. Only the nodes that a backup contains are tracked and paused."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._changes: dict[str, bool] | None = None
        """Each written path, and whether a write to it may still take effect."""
        self._writing = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self._resumed = asyncio.Event()
        self._resumed.set()

    def start_tracking(self) -> None:
        self._changes = {}

    def stop_tracking(self) -> None:
        self._changes = None

    def take_changes(self) -> list[str] | None:
        """Return the paths that may have changed since the last call, or None if unknown."""
        if self._changes is None:
            return None
        found = [*self._changes]
        self._changes = {path: True for path, is_open in self._changes.items() if is_open}
        return found

    def pause(self) -> None:
        """Make new writes wait for `resume`."""
        self._resumed.clear()

    async def wait_for_writes(self) -> None:
        """Wait until the writes that began before `pause` have ended."""
        await self._idle.wait()

    def resume(self) -> None:
        self._resumed.set()

    async def _write[Result](self, path: str, write: Callable[[], Awaitable[Result]]) -> Result:
        if not paths.is_backed_up(path):
            return await write()
        while not self._resumed.is_set():
            await self._resumed.wait()
        self._writing += 1
        self._idle.clear()
        is_open = True
        try:
            result = await write()
            is_open = False
            return result
        except AlreadyExists, BadVersion, NotEmpty, NotFound:
            is_open = False
            raise
        finally:
            self._writing -= 1
            if not self._writing:
                self._idle.set()
            if (changes := self._changes) is not None:
                changes[path] = is_open or changes.get(path, False)
                if len(changes) > MAX_CHANGES:
                    self._changes = None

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

    def get(self, path: str) -> Coroutine[Any, Any, Record]:
        return self._store.get(path)

    def children(self, path: str) -> Coroutine[Any, Any, list[str]]:
        return self._store.children(path)

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        return await self._write(
            path, partial(self._store.create, path, value, ephemeral=ephemeral)
        )

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        return await self._write(path, partial(self._store.put, path, value, version, guard))

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        await self._write(path, partial(self._store.delete, path, version, guard))

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        return self._store.watch(path, callback, known)

    async def close(self) -> None:
        await self._store.close()
