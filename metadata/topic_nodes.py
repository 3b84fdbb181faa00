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
"""The maximum number of attempts for a write that conflicts with deletions of other topics."""
DIGEST_BYTES: Final = 16


class TopicVersion(NamedTuple):
    """The version of a topic's record, which `put` and `delete` compare.

    It consists of the node's version, the bucket's version from before the node was read, and a
    digest of the value. `pages` are the ledger pages that were read with the record.
    """

    node: int
    bucket: int
    digest: bytes
    pages: tuple[LedgerPage, ...] = ()


class TopicNodes:
    """Reads and writes the nodes of plain and partitioned topics, by full name."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, name: str, bucket: int | None = None) -> tuple[bytes, TopicVersion]:
        """Return a topic's value and version.

        Passing the `bucket` of an earlier version saves one request. Raises NotFound.
        """
        if bucket is None:
            bucket = (await self._store.get(paths.topic_bucket(name))).version
        record = await self._store.get(paths.topic(name))
        return record.value, TopicVersion(record.version, bucket, _digest(record.value))

    async def create(self, name: str, value: bytes) -> None:
        """Create a topic's node. Raises AlreadyExists."""
        await create_settled(self._store, paths.topic(name), value)

    async def put(self, name: str, value: bytes, version: TopicVersion) -> TopicVersion:
        """Replace the value if `version` is current, and return the new version.

        Raises BadVersion or NotFound.
        """
        for _ in range(MAX_CONFLICTS):
            guard = Guard(paths.topic_bucket(name), version.bucket)
            try:
                node = await put_settled(self._store, paths.topic(name), value, version.node, guard)
            except BadVersion:
                version = await self._unchanged(name, version)
            else:
                return TopicVersion(node, version.bucket, _digest(value))
        raise ConnectionLoss(
            f"cannot change {name}: too many other topics are being deleted at the same time; try"
            " again"
        )

    async def delete(self, name: str, version: TopicVersion) -> None:
        """Delete the node if `version` is current. Raises BadVersion or NotFound."""
        for _ in range(MAX_CONFLICTS):
            guard = Guard(paths.topic_bucket(name), version.bucket)
            try:
                return await delete_settled(self._store, paths.topic(name), version.node, guard)
            except BadVersion:
                version = await self._unchanged(name, version)
        raise ConnectionLoss(
            f"cannot change {name}: too many other topics are being deleted at the same time; try"
            " again"
        )

    async def _unchanged(self, name: str, version: TopicVersion) -> TopicVersion:
        """Return the current version if only the bucket has changed.

        Raises BadVersion otherwise.
        """
        _, fresh = await self.get(name)
        if (fresh.node, fresh.digest) != (version.node, version.digest):
            raise BadVersion(f"{name} was changed or recreated since it was read")
        return fresh


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=DIGEST_BYTES).digest()
