"""Stores how many partitions each partitioned topic has.

Partitioned and non-partitioned topics keep their records in the same folders, so a name cannot be
used for both kinds at once. Each partition is a topic with its own record. A resized topic also
has a layout; see `metadata.layouts`.

A separate index lists the partitioned topics, so that listing them need not read every topic's
record. The index entry is written both before and after the record is created. The entry is deleted
by compare-and-set, after checking that the record is absent. A concurrent creation changes the
entry's version and makes that deletion fail, so a successfully created topic is always in the
index.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Annotated, Final

from magnetar.errors import AlreadyExists, BadVersion, InvalidArgument, NotFound
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Checked, Pairs, Sparse, UnknownFields
from metadata.layouts import Layout
from metadata.ledger_pages import OFFLOAD_FORMAT_VERSION
from metadata.records import RecordCodec, decode_record, encode_record
from metadata.store import Cancel, MetadataStore
from metadata.topic_nodes import TopicNodes, TopicVersion
from metadata.topics import TopicRecord, decode_topic, names_in_buckets

MAX_PARTITIONS: Final = 10_000
MAX_CONFLICTS: Final = 10
"""The maximum number of attempts for a change that conflicts with other writers."""
READ_AT_ONCE: Final = 32

INDEX_ENTRY: Final = encode_record({})


@dataclass(frozen=True, slots=True)
class PartitionedTopicRecord:
    """The record of a partitioned topic. While `deleting` is set, no partition can be created."""

    name: str
    partitions: Annotated[int, Checked(lambda count: count >= 1)]
    """The number of partitions that can be read, including those that drain after a shrink."""
    created_ms: int = 0
    deleting: bool = False
    properties: Pairs[str] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    layout: Sparse[Layout | None] = field(default=None, kw_only=True)
    undeleted_partitions: Sparse[int] = field(default=0, kw_only=True)
    """The number of empty partitions after the last readable one that may still have a record."""
    expiring: Sparse[str] = field(default="", kw_only=True)
    """Identifies an attempt to delete the topic as inactive. Loading a partition cancels it."""

    @property
    def current_layout(self) -> Layout:
        """The topic's layout, which is epoch 0 with all partitions if it was never resized."""
        return self.layout or Layout(self.partitions)


AnyTopicRecord = TopicRecord | PartitionedTopicRecord


def check_partitions(partitions: int) -> None:
    """Raise InvalidArgument unless a topic may have this many partitions."""
    if not 1 <= partitions <= MAX_PARTITIONS:
        raise InvalidArgument(
            f"the number of partitions must be 1 to {MAX_PARTITIONS:,}, not {partitions}"
        )


def check_growth(name: str, current: int, partitions: int) -> None:
    """Raise InvalidArgument if a topic would have fewer partitions than it has now."""
    if current > partitions:
        raise InvalidArgument(
            f"partitions cannot be removed by growing: topic {name} already has {current}"
            " partitions; use resize without --unordered"
        )


_PARTITIONED: Final = RecordCodec("topic", PartitionedTopicRecord)
encode_partitioned_topic: Final = _PARTITIONED.encode


def decode_any_topic(value: bytes) -> AnyTopicRecord:
    """Decode the record of a plain or partitioned topic.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    fields = decode_record("topic", value, OFFLOAD_FORMAT_VERSION)
    if fields.get("partitions") is None:
        return decode_topic(value)
    return _PARTITIONED.from_fields(fields)


class PartitionedTopicRepository:
    """Stores the records of partitioned topics under compare-and-set.

    Writes are retried after a lost response to find out their outcome.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._nodes = TopicNodes(store)

    async def create(self, record: PartitionedTopicRecord) -> None:
        """Store a new partitioned topic. Raises AlreadyExists if any topic has this name."""
        check_partitions(record.partitions)
        await self._index(record.name)
        try:
            await self._nodes.create(record.name, encode_partitioned_topic(record))
        finally:
            # Also for a topic whose creation another process did not finish.
            await self._index(record.name)

    async def read(self, name: str) -> AnyTopicRecord:
        """Return the record of a non-partitioned or partitioned topic.

        The record of a non-partitioned topic may lack its oldest ledgers, because a long ledger
        list continues in separate nodes. Raises NotFound.
        """
        return decode_any_topic((await self._store.get(paths.topic(name))).value)

    async def get(self, name: str) -> tuple[PartitionedTopicRecord, TopicVersion]:
        """Return a topic's record and version.

        Raises NotFound if it is missing or not partitioned.
        """
        value, version = await self._nodes.get(name)
        record = decode_any_topic(value)
        if not isinstance(record, PartitionedTopicRecord):
            raise NotFound(f"{name} is not partitioned")
        return record, version

    async def grow(self, name: str, partitions: int) -> PartitionedTopicRecord:
        """Increase a topic's number of partitions, and return the new record.

        Raises InvalidArgument if the topic already has more partitions than requested. Raises
        NotFound if the topic is missing or being deleted, and BadVersion after too many conflicting
        writes.
        """
        check_partitions(partitions)

        def grown(record: PartitionedTopicRecord) -> PartitionedTopicRecord:
            if record.deleting:
                raise NotFound(f"{name} is being deleted")
            if record.layout is not None:
                raise BadVersion(f"{name} was resized during the request; try again")
            check_growth(name, record.partitions, partitions)
            return replace(record, partitions=partitions)

        return await self.change(name, grown)

    async def mark_deleting(self, name: str) -> PartitionedTopicRecord:
        """Mark a topic as being deleted, so that no partition can be created any more.

        Raises NotFound or BadVersion.
        """
        return await self.change(
            name,
            lambda record: replace(
                record,
                deleting=True,
                partitions=record.partitions + record.undeleted_partitions,
                undeleted_partitions=0,
            ),
        )

    async def delete(self, name: str) -> None:
        """Delete the record of a topic after `mark_deleting`. The caller must delete the partitions
        first.

        Raises NotFound if the topic is missing, not partitioned, or not marked as being deleted
        (for example because it was recreated). Raises BadVersion if the record changed meanwhile.
        """
        record, version = await self.get(name)
        if not record.deleting:
            raise NotFound(
                f"cannot delete the record of topic {name}: the topic is not marked for deletion"
            )
        await self._nodes.delete(name, version)
        await self._leave_index(name)

    async def list(self, tenant: str, namespace: str) -> dict[str, PartitionedTopicRecord | None]:
        """Return a namespace's partitioned topics by full name, sorted.

        The value is None for a topic that was deleted during the read. The result is not a
        consistent snapshot.
        """
        folder = paths.partitioned_topics_of(tenant, namespace)
        names = await names_in_buckets(self._store, folder, tenant, namespace)
        topics: dict[str, PartitionedTopicRecord | None] = {}
        for some in batched(names, READ_AT_ONCE, strict=False):
            records = await asyncio.gather(*map(self._seen, some))
            topics |= {
                name: record
                for name, record in zip(some, records, strict=True)
                if not isinstance(record, TopicRecord)
            }
        return topics

    def watch(self, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the record changes, and after a reconnect."""
        return self._store.watch(paths.topic(name), callback)

    async def _seen(self, name: str) -> AnyTopicRecord | None:
        try:
            return await self.read(name)
        except NotFound:
            return None

    async def change(
        self, name: str, change: Callable[[PartitionedTopicRecord], PartitionedTopicRecord]
    ) -> PartitionedTopicRecord:
        """Apply a pure function to the record, and store it. Raises NotFound or BadVersion."""
        for _ in range(MAX_CONFLICTS):
            record, version = await self.get(name)
            wanted = change(record)
            if wanted == record:
                return record
            try:
                await self._nodes.put(name, encode_partitioned_topic(wanted), version)
            except BadVersion:
                continue
            return wanted
        raise BadVersion(f"too many concurrent changes of {name}; try again")

    async def _index(self, name: str) -> None:
        """Add a topic to the index of partitioned topics.

        An existing entry is rewritten, so that its version changes and a concurrent deletion of the
        entry fails.
        """
        path = paths.partitioned_topic(name)
        for _ in range(MAX_CONFLICTS):
            try:
                await create_settled(self._store, path, INDEX_ENTRY)
                return
            except AlreadyExists:
                pass
            try:
                version = (await self._store.get(path)).version
                await put_settled(self._store, path, INDEX_ENTRY, version)
                return
            except NotFound, BadVersion:
                continue
        raise BadVersion(f"too many concurrent creations and deletions of {name}; try again")

    async def _leave_index(self, name: str) -> None:
        path = paths.partitioned_topic(name)
        try:
            version = (await self._store.get(path)).version
            if await self._seen(name) is None:
                await delete_settled(self._store, path, version)
        except NotFound, BadVersion:
            return  # another process deletes it, or creates the topic again
