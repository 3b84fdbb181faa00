"""The `ObjectStore` interface, with the few operations that every S3-compatible store has.

A key is a path with `/` between its parts, relative to the store's root. Callers write each key
once, because some stores ignore the conditions of a put. They also check all bytes that they read.
"""

from collections.abc import AsyncIterable, AsyncIterator, Collection
from dataclasses import dataclass
from typing import Final, Protocol

from magnetar.errors import InvalidArgument, StorageError

MIN_PART_BYTES: Final = 5 << 20
"""S3's minimum for each part of a multipart upload but the last."""
MAX_PARTS: Final = 10_000
PARTS_IN_FLIGHT: Final = 2


class ObjectStoreError(StorageError):
    """A request to an object store failed. A put or a delete may still take effect, also later."""


class StoreThrottled(ObjectStoreError):
    """The store asks for fewer requests, although this one was repeated with pauses."""


class ObjectNotFound(ObjectStoreError):
    """The object does not exist. The cause can also be a missing bucket or an unmounted folder."""


@dataclass(frozen=True, slots=True)
class ObjectInfo:
    """An object in a listing."""

    key: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class SizedParts:
    """The parts of a put, with an upper bound of their size. An object above 48 GiB needs one."""

    parts: AsyncIterable[bytes]
    size_bytes: int

    def __aiter__(self) -> AsyncIterator[bytes]:
        return aiter(self.parts)


def upload_part_bytes(size_bytes: int) -> int:
    """Return the size of the requests in which a bucket gets an object of at most this size."""
    return max(MIN_PART_BYTES, -(-size_bytes // MAX_PARTS))


def check_key(key: str) -> None:
    """Raise InvalidArgument if a key could name something outside the store's root."""
    if any(part in ("", ".", "..") or "\0" in part for part in key.split("/")):
        raise InvalidArgument(f"{key!r} is not the key of an object")


class ObjectStore(Protocol):
    """A bucket or a folder. Every method can raise ObjectStoreError, and none has a timeout."""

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

    async def folders(self, folder: str) -> Collection[str]:
        """Return the names of the folders directly in `folder`, without listing their objects."""

    async def delete(self, key: str) -> None:
        """Delete an object if it exists."""


async def put_bytes(store: ObjectStore, key: str, content: bytes) -> None:
    """Store an object that is already in memory."""

    async def parts() -> AsyncIterator[bytes]:
        yield content

    await store.put(key, parts())
