"""Makes a topic skip offsets at its first load after a restore from a backup (M19)."""

import logging
from dataclasses import replace
from typing import Final

from broker.topic.log.topic_log import TopicLog
from ledger.managed_log import ManagedLog
from metadata.gaps import ordinal_after_restore
from metadata.restorations import Restoration
from metadata.topics import TopicRecord

RE_CREATED_MS: Final = 24 * 3_600_000
"""A topic that is created this soon after a restore may replace one that the backup lacks."""

_log = logging.getLogger(__name__)


def needs_gap(record: TopicRecord, restoration: Restoration) -> bool:
    """Return whether the topic's next offsets may have been used before this restore."""
    return (
        max(record.gaps.restored_below, record.last_ledger_id) < restoration.end
        and record.created_ms < restoration.noticed_ms + RE_CREATED_MS
    )


async def add_gap_if_restored(log: TopicLog, now_ms: int) -> bool:
    """Store a gap after the log's last message if one is needed, and return whether it was.

    Call it after the replay and before the first append. Raises LedgerFenced, or a read's error.
    """
    managed = log.managed
    if not isinstance(managed, ManagedLog):
        return False
    restoration = await managed.last_restoration()
    if restoration is None or not needs_gap(managed.record, restoration):
        return False
    first = await _end_of_messages(log)
    now_ms = max(now_ms, restoration.noticed_ms)
    end = ordinal_after_restore(log.end_ordinal, now_ms)
    gaps = log.gaps.added(first, end, restoration.end, now_ms)
    await managed.update_record(lambda record: replace(record, gaps=gaps))
    log.resume(end, 0)
    _log.info("%s: offsets continue at %d after a restore", managed.record.name, end)
    return True


async def _end_of_messages(log: TopicLog) -> int:
    """Return the ordinal after the last stored message.

    `end_ordinal` may be higher, because the state ledger can be newer than the backup.
    """
    run = log.compacted_run
    horizon = 0 if run is None else run.horizon
    if log.last_position.entry_id < 0:
        return horizon
    entry = await log.last_stored()
    return max(log.end_ordinal if entry is None else entry.end_ordinal, horizon)
