"""The ephemeral nodes with which running processes register.

Each value contains the session that created the node. A process that finds its name taken can
therefore distinguish two cases: its own create succeeded but the response was lost, or the node
belongs to an earlier session and must be replaced.
"""

import asyncio
from collections.abc import Callable
from typing import Annotated

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.runtime.network import Address
from metadata.batching import in_batches
from metadata.cas import MAX_ATTEMPTS, RETRY_DELAY_S, delete_settled
from metadata.declarations import Converted, IfAbsent
from metadata.records import RecordCodec, decode_field, decode_record, encode_record
from metadata.store import Cancel, MetadataStore, child_names


class Registrations:
    """Creates, replaces and reads registrations."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def announce(self, path: str, encode: Callable[[int], bytes]) -> None:
        """Create or replace the ephemeral node at `path` for the current session.

        `encode` returns the node's value for a session id. Raises ConnectionLoss if the outcome
        stays unknown.
        """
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
            f"could not register {path}; try again when the metadata service is reachable"
        )

    async def _take_over(self, path: str, value: bytes, session_id: int) -> bool:
        """Handle a registration node that already exists at `path`.

        A node of our own session is updated. A node of another session is deleted. Returns True if
        the node now has our value, and False if the caller must try again.
        """
        try:
            record = await self._store.get(path)
            if record.value == value:
                return True
            if session_of(record.value) == f"{session_id:x}":
                await self._store.put(path, value, record.version)
                return True
            await self._store.delete(path, record.version)
        except NotFound, BadVersion, ConnectionLoss:
            return False
        return False

    async def withdraw(self, path: str) -> None:
        """Remove the registration at `path` if it belongs to the current session."""
        try:
            record = await self._store.get(path)
            if session_of(record.value) == f"{self._store.session_id:x}":
                await delete_settled(self._store, path)
        except NotFound:
            return

    async def names(self, folder: str) -> list[str]:
        """Return the sorted, encoded names in a folder, or an empty list if it does not exist."""
        return await child_names(self._store, folder)

    async def value(self, path: str) -> bytes | None:
        """Return the stored bytes of the registration at `path`, or None if the node does not
        exist.
        """
        try:
            return (await self._store.get(path)).value
        except NotFound:
            return None

    async def values(self, folder: str, names: list[str] | None = None) -> dict[str, bytes]:
        """Return the values in a folder by encoded name: all in sorted order, or the named ones."""
        if names is None:
            names = await self.names(folder)
        values = in_batches(lambda name: self.value(f"{folder}/{name}"), names)
        return {name: value async for name, value in values if value is not None}

    def watch(self, path: str, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(path, callback)


type StoredAddress = Annotated[Address, Converted(str, write=str, read=Address.parse)]
type OptionalAddress = Annotated[
    Address | None,
    Converted(
        str,
        write=lambda address: "" if address is None else str(address),
        read=lambda text: Address.parse(text) if text else None,
    ),
    IfAbsent(None),
]


class RegistrationCodec[T]:
    """The encoder and decoder of a registration, which also names the session that created it."""

    def __init__(self, kind: str, declared: type[T]) -> None:
        self._kind = kind
        self._codec = RecordCodec(kind, declared)

    def encode(self, registration: T, session_id: int) -> bytes:
        return encode_record(self._codec.to_fields(registration) | {"session": f"{session_id:x}"})

    def decode(self, value: bytes) -> T:
        fields = decode_record(self._kind, value)
        fields.pop("session", None)
        return self._codec.from_fields(fields)


def session_of(value: bytes) -> str:
    """Return the hexadecimal id of the session that created a registration.

    Returns "" if the registration contains no session id.
    """
    return decode_field("announcement", value, "session", str, "")
