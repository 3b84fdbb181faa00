"""Deletes the ledgers that were removed from a topic.

One compare-and-set removes a ledger from the topic's list and adds it to `doomed_ledgers`, the list
of pending deletions. The ledger stays on that list until it is deleted. So after a crash or an
outage of the metadata store, the topic's next owner can finish the deletions (M6, I20).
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
    """Return the topic record with the given ledgers marked for deletion.

    The caller must already have removed the ledgers from the record's lists of ledgers in use.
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
