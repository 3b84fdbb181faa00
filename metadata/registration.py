"""Registrations: ephemeral nodes of live processes.

The value contains the session that created the node. So a process that finds its own name taken can
distinguish its own create, whose answer was lost, from the node of an earlier session, which will
vanish soon and must be replaced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from metadata.cas import MAX_ATTEMPTS, RETRY_DELAY_S, delete_settled
from metadata.records import RecordReader
from metadata.store import Cancel, MetadataStore, child_names


class Registrations:
    """Creates, replaces and reads registrations."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def announce(self, path: str, encode: Callable[[int], bytes]) -> None:
        """Make sure that `path` has an ephemeral node of the present session, with the value that
        `encode` returns for it. Raises ConnectionLoss when that stays uncertain."""
        for attempt in range(MAX_ATTEMPTS):
            session_id = self._store.session_id
            value = encode(session_id)
            try:
                await self._store.create(path, value, ephemeral=True)
            except AlreadyExists:
                done = await self._take_over(path, value, session_id)
            except ConnectionLoss:
                done = False
                await asyncio.sleep(RETRY_DELAY_S * attempt)
            else:
                done = True
            if done and self._store.session_id == session_id:
                return
        raise ConnectionLoss(
            f"could not register {path}; try again when the metadata service answers"
        )

    async def _take_over(self, path: str, value: bytes, session_id: int) -> bool:
        """Replace the existing node with ours; False to start again."""
        try:
            record = await self._store.get(path)
            if record.value == value:
                return True
            if session_of(record.value) == f"{session_id:x}":
                await self._store.put(path, value, record.version)
                return True
            await self._store.delete(path, record.version)
        except (NotFound, BadVersion, ConnectionLoss):
            return False
        return False

    async def withdraw(self, path: str) -> None:
        """Remove a registration of the present session; one of another session stays."""
        try:
            record = await self._store.get(path)
            if session_of(record.value) == f"{self._store.session_id:x}":
                await delete_settled(self._store, path)
        except NotFound:
            return

    async def names(self, folder: str) -> list[str]:
        """The encoded names, sorted; none when the folder does not exist."""
        return await child_names(self._store, folder)

    async def value(self, path: str) -> bytes | None:
        """None when the registration is gone."""
        try:
            return (await self._store.get(path)).value
        except NotFound:
            return None

    async def values(self, folder: str) -> dict[str, bytes]:
        """Encoded name to value, in order of name."""
        values: dict[str, bytes] = {}
        for name in await self.names(folder):
            value = await self.value(f"{folder}/{name}")
            if value is not None:
                values[name] = value
        return values

    def watch(self, path: str, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(path, callback)


def session_of(value: bytes) -> str:
    """The session that created a registration, in hexadecimal; empty when it is not stored."""
    return RecordReader("announcement", value).text("session", "")
