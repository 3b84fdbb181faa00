"""Protects a topic's node against late writes after it was deleted and created again.

The versions of a new node start at 0 again, as in ZooKeeper. So a delayed process that read the old
node could write to the new one once the numbers match. Therefore every deletion also writes the
node's bucket, and every write includes the version that the bucket had before the node was read.
The deletion of another topic in the bucket makes such a write fail too; then the node is read
again, and the write is repeated if the node is unchanged.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

from magnetar.errors import BadVersion, ConnectionLoss
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.ledger_pages import LedgerPage
from metadata.store import Guard, MetadataStore

MAX_CONFLICTS: Final = 10
"""How often a write is repeated because of deletions of other topics."""
DIGEST_BYTES: Final = 16


class TopicVersion(NamedTuple):
    """What was read, for `put` and `delete`: the version of the node, the earlier version of the
    bucket, a digest of the value, and the pages of ledgers that `metadata.topics` read with it."""

    node: int
    bucket: int
    digest: bytes
    pages: tuple[LedgerPage, ...] = ()


class TopicNodes:
    """By full name, for plain and partitioned topics alike."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, name: str, bucket: int | None = None) -> tuple[bytes, TopicVersion]:
        """The `bucket` of any earlier version saves a request. Raises NotFound."""
        if bucket is None:
            bucket = (await self._store.get(paths.topic_bucket(name))).version
        record = await self._store.get(paths.topic(name))
        return record.value, TopicVersion(record.version, bucket, _digest(record.value))

    async def create(self, name: str, value: bytes) -> None:
        """Raises AlreadyExists."""
        await create_settled(self._store, paths.topic(name), value)

    async def put(self, name: str, value: bytes, version: TopicVersion) -> TopicVersion:
        """Replace the value that was read; returns the new state. Raises BadVersion, NotFound."""
        for _ in range(MAX_CONFLICTS):
            guard = Guard(paths.topic_bucket(name), version.bucket)
            try:
                node = await put_settled(self._store, paths.topic(name), value, version.node, guard)
            except BadVersion:
                version = await self._unchanged(name, version)
            else:
                return TopicVersion(node, version.bucket, _digest(value))
        raise ConnectionLoss(f"too many topics are being deleted beside {name}; try again")

    async def delete(self, name: str, version: TopicVersion) -> None:
        """Delete the node that was read. Raises BadVersion, NotFound."""
        for _ in range(MAX_CONFLICTS):
            guard = Guard(paths.topic_bucket(name), version.bucket)
            try:
                return await delete_settled(self._store, paths.topic(name), version.node, guard)
            except BadVersion:
                version = await self._unchanged(name, version)
        raise ConnectionLoss(f"too many topics are being deleted beside {name}; try again")

    async def _unchanged(self, name: str, version: TopicVersion) -> TopicVersion:
        """The current version if only the version of the bucket changed; raises BadVersion
        otherwise."""
        _, fresh = await self.get(name)
        if (fresh.node, fresh.digest) != (version.node, version.digest):
            raise BadVersion(f"{name} was changed, or deleted and made again")
        return fresh


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=DIGEST_BYTES).digest()
