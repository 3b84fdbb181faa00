"""The `ObjectStore` interface, with the few operations that every S3-compatible store has.

A key is a path with `/` between its parts, relative to the store's root. Callers write each key
once, because some stores ignore the conditions of a put. They also check all bytes that they read.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass
from typing import Protocol

from magnetar.errors import StorageError


class ObjectStoreError(StorageError):
    """A request to an object store failed. A put or a delete may still take effect, also later."""


class ObjectNotFound(ObjectStoreError):
    """The object does not exist. The cause can also be a missing bucket or an unmounted folder."""


@dataclass(frozen=True, slots=True)
class ObjectInfo:
    """An object in a listing."""

    key: str
    size_bytes: int


class ObjectStore(Protocol):
    """A bucket or a folder. Every method can raise ObjectStoreError."""

    @property
    def location(self) -> str:
        """The URL or path, for messages. It has no credentials."""

    async def put(self, key: str, parts: AsyncIterable[bytes]) -> None:
        """Store an object durably. Its key shows all of it or nothing.

        An interrupted put may leave an object whose key begins with `key`. An error that `parts`
        raises is passed on unchanged.
        """

    async def get(self, key: str, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`, or fewer. Raises ObjectNotFound."""

    def list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        """Yield the objects whose keys begin with `folder` and a `/`, in any order."""

    async def delete(self, key: str) -> None:
        """Delete an object if it exists."""


async def put_bytes(store: ObjectStore, key: str, content: bytes) -> None:
    """Store an object that is already in memory."""

    async def parts() -> AsyncIterator[bytes]:
        yield content

    await store.put(key, parts())
