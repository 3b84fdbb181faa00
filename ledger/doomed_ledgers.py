"""Deletes the ledgers that were removed from a topic.

One compare-and-set removes a ledger from the topic's list and adds it to `doomed_ledgers`, the list
of pending deletions. The ledger stays on that list until it is deleted. So after a crash or an
outage of the metadata store, the topic's next owner can finish the deletions (M6, I20).
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ledger.driver import DELETIONS_AT_ONCE, LedgerStore
from ledger.topic_record import OwnedTopic
from magnetar.concurrency.together import for_each
from magnetar.errors import LedgerNotFound, MetadataError
from magnetar.ids import LedgerId
from metadata.topics import TopicRecord

FEW_LEDGERS: Final = 8
"""Up to so many are deleted one by one, which needs no tasks."""


def with_doomed(record: TopicRecord, ledger_ids: Iterable[LedgerId]) -> TopicRecord:
    """Return the topic record with the given ledgers marked for deletion.

    The caller must already have removed the ledgers from the record's lists of ledgers in use.
    """
    doomed = (*record.doomed_ledgers, *ledger_ids)
    return record if doomed == record.doomed_ledgers else replace(record, doomed_ledgers=doomed)


async def delete_doomed(owned: OwnedTopic, ledgers: LedgerStore) -> bool:
    """Delete the ledgers that are marked for deletion.

    Return False if the metadata store failed and the call must be retried later.
    """

    async def delete(ledger_id: LedgerId) -> None:
        with suppress(LedgerNotFound):
            await ledgers.delete(ledger_id)
        owned.deleted.add(ledger_id)

    left = [one for one in owned.record.doomed_ledgers if one not in owned.deleted]
    try:
        if len(left) > FEW_LEDGERS:
            await for_each(delete, left, DELETIONS_AT_ONCE)
        else:
            for ledger_id in left:
                await delete(ledger_id)
    except MetadataError:
        return False
    return True
