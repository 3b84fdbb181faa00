"""Protects a recreated topic from late writes that were meant for the deleted topic.

The versions of a recreated node start at 0 again, as in ZooKeeper. So a compare-and-set that is
based on the deleted node could succeed on the new node. To prevent this, deleting a topic also
increases the version of its parent node, the hash bucket. Every write checks that the bucket's
version has not changed since before the topic was read.

The check also fails if a different topic in the same bucket was deleted. The topic's node is then
read again, and the write is retried if the node is unchanged.
"""

from hashlib import blake2b
from typing import Final, NamedTuple

from magnetar.errors import BadVersion, ConnectionLoss
from metadata import paths
from metadata.bucket_guards import read_guard
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.ledger_pages import LedgerPage
from metadata.store import Guard, MetadataStore

MAX_CONFLICTS: Final = 10
"""The maximum number of attempts to write a topic's node.

Each write also checks the version of the parent node. An attempt therefore fails if another topic
below that parent is deleted at the same time.
"""
DIGEST_BYTES: Final = 16


class TopicVersion(NamedTuple):
    """The version of a topic's record, for compare-and-set.

    `node` is the version of the topic's node, and `digest` is a hash of the node's value. `bucket`
    has the version of the parent node. Deleting any topic changes its parent's version, so `bucket`
    reveals whether the topic may have been recreated. `pages` holds the parts of the ledger list
    that were read from separate nodes.
    """

    node: int
    bucket: Guard
    digest: bytes
    pages: tuple[LedgerPage, ...] = ()


class TopicNodes:
    """Reads and writes the nodes of plain and partitioned topics, by full name."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, name: str, bucket: Guard | None = None) -> tuple[bytes, TopicVersion]:
        """Return the value and version of a topic's node. Raises NotFound.

        The result also contains the parent node's version, as `TopicVersion.bucket`. Later writes
        check it to detect that the topic was deleted and recreated. If that version is already
        known, pass it as `bucket` to save a read.
        """
        if bucket is None:
            bucket = await read_guard(self._store, paths.topic_bucket(name), reuse_root=True)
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
            try:
                node = await put_settled(
                    self._store, paths.topic(name), value, version.node, version.bucket
                )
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
            try:
                return await delete_settled(
                    self._store, paths.topic(name), version.node, version.bucket
                )
            except BadVersion:
                version = await self._unchanged(name, version)
        raise ConnectionLoss(
            f"cannot change {name}: too many other topics are being deleted at the same time; try"
            " again"
        )

    async def _unchanged(self, name: str, version: TopicVersion) -> TopicVersion:
        """Check that a topic's node is unchanged after a failed write, and return the version to
        retry with.

        Writes check the versions of both the node and its parent. Deleting any other topic below
        that parent changes the parent's version, so a write can fail although this topic is
        unchanged. Raises BadVersion if the topic's own node has changed.
        """
        _, fresh = await self.get(name, await read_guard(self._store, paths.topic_bucket(name)))
        if (fresh.node, fresh.digest) != (version.node, version.digest):
            raise BadVersion(f"{name} was changed or recreated since it was read")
        return fresh


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=DIGEST_BYTES).digest()
