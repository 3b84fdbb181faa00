"""Records which topics were deleted, in a cluster that has or had peers.

A peer may still have the messages and policies of such a topic. The mark keeps them from a later
topic of the same name, and tells a deleted topic from one that was lost with its disks.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from magnetar.errors import AlreadyExists, BadVersion, ConnectionFailed, NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.peers import PeerRepository
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore

STAMPS: Final = "shared"
"""The field of a record that says when and where each of its settings last changed."""
ATTEMPTS: Final = 8


class DeletionMark(NamedTuple):
    """The creation time of the deleted topic, and the last change of its policies."""

    created_ms: int = 0
    policies_ms: int = 0


class DeletionMarks:
    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, topic: str) -> DeletionMark:
        """All zero if no topic of this full name was deleted."""
        return (await self._read(topic))[0]

    async def mark(self, topic: str, created_ms: int) -> None:
        """Call before the topic's policies and record are deleted. It can be repeated."""
        if not (await PeerRepository(self._store).get())[0].name_fixed:
            return
        policies_ms = 0
        with suppress(NotFound):
            stored = await self._store.get(paths.topic_policies(topic))
            stamps = RecordReader("policies", stored.value).rest().get(STAMPS, {})
            policies_ms = max((stamp[0] for stamp in stamps.values()), default=0)
        path = paths.deleted_topic(topic)
        for _ in range(ATTEMPTS):
            before, version = await self._read(topic)
            value = encode_record({
                "created_ms": max(before.created_ms, created_ms, 1),
                "policies_ms": max(before.policies_ms, policies_ms)})
            with suppress(AlreadyExists, BadVersion):
                if version is None:
                    await create_settled(self._store, path, value)
                else:
                    await put_settled(self._store, path, value, version)
                return
        raise ConnectionFailed(f"another broker is deleting {topic}; try again")

    async def _read(self, topic: str) -> tuple[DeletionMark, int | None]:
        try:
            stored = await self._store.get(paths.deleted_topic(topic))
        except NotFound:
            return DeletionMark(), None
        fields = RecordReader("deletion mark", stored.value).rest()
        return DeletionMark(fields["created_ms"], fields["policies_ms"]), stored.version
