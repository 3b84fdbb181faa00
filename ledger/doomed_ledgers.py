"""Deletes the ledgers that were removed from a topic.

The compare-and-set that removes a ledger from one of the topic's lists also adds it to
`doomed_ledgers`, where it stays until it is deleted. So after a crash or an outage of the metadata
store, the topic's next owner finishes the deletions (M6, I20).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from ledger.driver import LedgerStore
from ledger.topic_record import OwnedTopic
from magnetar.errors import LedgerNotFound, MetadataError
from magnetar.ids import LedgerId
from metadata.topics import TopicRecord


def with_doomed(record: TopicRecord, ledger_ids: Iterable[LedgerId]) -> TopicRecord:
    """Return the record with these ledgers marked for deletion.

    The caller must have removed them from the record's other lists.
    """
    return replace(record, doomed_ledgers=(*record.doomed_ledgers, *ledger_ids))


async def delete_doomed(owned: OwnedTopic, ledgers: LedgerStore) -> bool:
    """Delete the ledgers that are marked for deletion.

    Return False if the metadata store failed and the call must be retried later.
    """
    for ledger_id in owned.record.doomed_ledgers:
        if ledger_id in owned.deleted:
            continue
        try:
            await ledgers.delete(ledger_id)
        except MetadataError:
            return False
        except LedgerNotFound:
            pass
        owned.deleted.add(ledger_id)
    return True
