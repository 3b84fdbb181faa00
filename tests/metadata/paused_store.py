"""A session whose operations can be paused, so that a test decides the outcome of a race."""

import asyncio
from typing import Any

from metadata.embedded.store import EmbeddedSession
from metadata.store import Guard


class Pause:
    """Pauses one operation until it is released."""

    def __init__(self) -> None:
        self.reached = asyncio.Event()
        self._released = asyncio.Event()

    async def hold(self) -> None:
        self.reached.set()
        await self._released.wait()

    def release(self) -> None:
        self._released.set()


class PausedStore:
    """Wraps a session, and pauses the operations that a test has chosen."""

    def __init__(self, session: EmbeddedSession) -> None:
        self._session = session
        self._pauses: dict[tuple[str, str], Pause] = {}

    def pause(self, operation: str, path: str) -> Pause:
        """Pause the next such operation on this path, before it is sent."""
        made = self._pauses[operation, path] = Pause()
        return made

    async def _held(self, operation: str, path: str) -> None:
        pause = self._pauses.pop((operation, path), None)
        if pause is not None:
            await pause.hold()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def get(self, path: str) -> Any:
        await self._held("get", path)
        return await self._session.get(path)

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        await self._held("create", path)
        return await self._session.create(path, value, ephemeral=ephemeral)

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        await self._held("put", path)
        return await self._session.put(path, value, version, guard)

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        await self._held("delete", path)
        await self._session.delete(path, version, guard)
