"""Stores the progress of a cluster's last topic restore, and the ledgers that it is writing."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from magnetar.admin.backup_values import TopicRestore
from magnetar.errors import AlreadyExists, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.records import RecordCodec
from metadata.store import Cancel, MetadataStore, child_names

MAX_LEDGERS: Final = 40_000
"""The list of a restore's ledgers must fit into one response of ZooKeeper."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicRestoreRecord:
    """A restore, and what another broker needs to undo it."""

    progress: TopicRestore
    incarnation: str
    """That of the broker which runs it, or cleans up after it."""
    added_policies: Mapping[str, Any] = field(default_factory=dict, hash=False)
    adds_schemas: bool = False


_TOPIC_RESTORE: Final = RecordCodec("topic restore", TopicRestoreRecord)
encode_topic_restore: Final = _TOPIC_RESTORE.encode
decode_topic_restore: Final = _TOPIC_RESTORE.decode


class TopicRestoreRepository:
    """Reads and writes the one record. Every method may raise MetadataError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self) -> tuple[TopicRestoreRecord | None, int | None]:
        """Return the record and its version, if there was a restore."""
        try:
            node = await self._store.get(paths.TOPIC_RESTORE)
        except NotFound:
            return None, None
        return decode_topic_restore(node.value), node.version

    async def write(self, record: TopicRestoreRecord, version: int | None) -> int:
        """Return the new version. Raises AlreadyExists or BadVersion if another broker wrote."""
        value = encode_topic_restore(record)
        if version is None:
            return await create_settled(self._store, paths.TOPIC_RESTORE, value)
        return await put_settled(self._store, paths.TOPIC_RESTORE, value, version)

    def watch(self, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(paths.TOPIC_RESTORE, callback)

    async def add_ledger(self, ledger_id: LedgerId) -> None:
        with suppress(AlreadyExists):
            await create_settled(self._store, paths.restoring_ledger(ledger_id), b"")

    async def remove_ledger(self, ledger_id: LedgerId) -> None:
        with suppress(NotFound):
            await delete_settled(self._store, paths.restoring_ledger(ledger_id))

    async def ledgers(self) -> set[LedgerId]:
        return {LedgerId(int(name)) for name in await child_names(self._store, paths.TOPIC_RESTORE)}
