"""Lists the topics with delayed messages, so that brokers can find those that are not loaded.

A mark says that the topic's schedule has opened a ledger. It is created after the topic's record
contains the ledger, and before anything is written to the ledger. A mark may be deleted if the
topic's record, read after the mark, has no schedule. Later messages then get a new mark, because
ledger ids are never reused.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Final

from magnetar.errors import AlreadyExists, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled
from metadata.records import encode_record
from metadata.store import MetadataStore, child_names

MARK: Final = encode_record({})
"""The value of every mark. It has no fields, because the path holds all information."""


class ScheduledTopics:
    """Stores the marks that say which topics have delayed messages."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def mark(self, name: str, ledger_id: LedgerId) -> None:
        """Record that a topic's schedule uses a ledger. Raises ConnectionLoss or SessionExpired."""
        try:
            await create_settled(self._store, paths.scheduled_topic(name, ledger_id), MARK)
        except AlreadyExists:
            return

    async def unmark(self, name: str, ledger_ids: Iterable[LedgerId]) -> None:
        """Delete a topic's marks for these ledgers, ignoring missing ones."""
        for ledger_id in ledger_ids:
            try:
                await delete_settled(self._store, paths.scheduled_topic(name, ledger_id))
            except NotFound:
                continue

    async def by_bucket(self) -> AsyncIterator[dict[str, list[LedgerId]]]:
        """Yield, for each bucket, a mapping from full topic name to its marked ledgers in order.

        The result is not a consistent snapshot.
        """
        for bucket in await child_names(self._store, paths.SCHEDULED):
            found: dict[str, list[LedgerId]] = {}
            for part in await child_names(self._store, f"{paths.SCHEDULED}/{bucket}"):
                name, ledger_id = paths.scheduled_topic_of(part)
                found.setdefault(name, []).append(ledger_id)
            yield found
