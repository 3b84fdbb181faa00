"""Records which topics were deleted, in a cluster that has or had peers.

A peer may still have the messages and policies of such a topic. The mark keeps them out of a later
topic of the same name, and distinguishes a deleted topic from one that was lost with its disks.
Tenants and namespaces whose settings were shared with a peer get a mark too.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from magnetar.errors import AlreadyExists, BadVersion, ConnectionFailed, NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.peers import PeerRepository
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore

STAMPS: Final = "shared"
"""The name of the record field that says when and where each setting last changed."""
ATTEMPTS: Final = 8


class DeletionMark(NamedTuple):
    """The creation time of a deleted topic, and the time of the last change of its policies."""

    created_ms: int = 0
    policies_ms: int = 0


class DeletionMarks:
    """Stores deletion marks by name: a tenant, a tenant/namespace, or a topic's full name."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, name: str) -> DeletionMark:
        """Return the mark for a name, with all fields 0 if it was never deleted."""
        return (await self._read(name))[0]

    async def mark(self, topic: str, created_ms: int) -> None:
        """Mark a topic as deleted, if the cluster has ever had a peer.

        Call it before deleting the topic's policies and record. It is safe to repeat.
        """
        if (await PeerRepository(self._store).get())[0].name_fixed:
            policies_ms = await self._last_change_ms(paths.topic_policies(topic))
            await self._write(topic, created_ms, policies_ms)

    async def mark_shared(self, name: str, record: Mapping[str, Any]) -> None:
        """Mark a tenant or tenant/namespace as deleted, if its settings were shared with a peer.

        Call it after the deletion, and pass the unknown fields of the deleted record.
        """
        if policies_ms := _last_change_ms(record):
            await self._write(name, 0, policies_ms)

    async def _last_change_ms(self, path: str) -> int:
        try:
            stored = await self._store.get(path)
        except NotFound:
            return 0
        return _last_change_ms(RecordReader("policies", stored.value).rest())

    async def _write(self, name: str, created_ms: int, policies_ms: int) -> None:
        path = _path(name)
        for _ in range(ATTEMPTS):
            before, version = await self._read(name)
            value = encode_record(
                {
                    "created_ms": max(before.created_ms, created_ms, 1),
                    "policies_ms": max(before.policies_ms, policies_ms),
                }
            )
            with suppress(AlreadyExists, BadVersion):
                if version is None:
                    await create_settled(self._store, path, value)
                else:
                    await put_settled(self._store, path, value, version)
                return
        raise ConnectionFailed(f"another broker is deleting {name}; try again")

    async def _read(self, name: str) -> tuple[DeletionMark, int | None]:
        try:
            stored = await self._store.get(_path(name))
        except NotFound:
            return DeletionMark(), None
        fields = RecordReader("deletion mark", stored.value).rest()
        return DeletionMark(fields["created_ms"], fields["policies_ms"]), stored.version


def _path(name: str) -> str:
    return paths.deleted_topic(name) if "://" in name else paths.deleted_shared(name)


def _last_change_ms(record: Mapping[str, Any]) -> int:
    return max((stamp[0] for stamp in record.get(STAMPS, {}).values()), default=0)
