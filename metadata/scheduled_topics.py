"""An index of the topics that have delayed messages. Brokers use it to find such topics without
loading them.

A topic appends its delayed messages to dedicated ledgers. The index has one node, called a mark,
for each of these ledgers. The node is created after the ledger is added to the topic's record, and
before the first write to the ledger.

To clean up, first list a topic's nodes and then read the topic's record. If the record has no
ledgers of delayed messages, the listed nodes can be deleted. The deletion cannot hide later delayed
messages, because they go to a new ledger and so get a new node.
"""

from collections.abc import AsyncIterator, Iterable
from typing import Final

from magnetar.errors import AlreadyExists, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled
from metadata.records import encode_record
from metadata.store import MetadataStore, child_names

MARK: Final = encode_record({})
"""The value of every node in the index of topics with delayed messages.

The value has no fields. The node's path already names the topic and the ledger.
"""


class ScheduledTopics:
    """The index of topics that have delayed messages."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def mark(self, name: str, ledger_id: LedgerId) -> None:
        """Record that a topic stores delayed messages in this ledger.

        Raises ConnectionLoss or SessionExpired.
        """
        try:
            await create_settled(self._store, paths.scheduled_topic(name, ledger_id), MARK)
        except AlreadyExists:
            return

    async def unmark(self, name: str, ledger_ids: Iterable[LedgerId]) -> None:
        """Remove the given ledgers of a topic from the index of delayed messages. Ledgers that are
        not indexed are ignored.
        """
        for ledger_id in ledger_ids:
            try:
                await delete_settled(self._store, paths.scheduled_topic(name, ledger_id))
            except NotFound:
                continue

    async def by_bucket(self) -> AsyncIterator[dict[str, list[LedgerId]]]:
        """Yield the topics that have delayed messages, one hash bucket at a time.

        Each result maps a full topic name to the sorted ids of its indexed ledgers. The results are
        not a consistent snapshot.
        """
        for bucket in await child_names(self._store, paths.SCHEDULED):
            found: dict[str, list[LedgerId]] = {}
            for part in await child_names(self._store, f"{paths.SCHEDULED}/{bucket}"):
                name, ledger_id = paths.scheduled_topic_of(part)
                found.setdefault(name, []).append(ledger_id)
            yield found
