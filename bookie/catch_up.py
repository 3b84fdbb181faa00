"""Repairs the index from the log while the bookie runs.

After a failed write, the index is reopened. It then lacks the batches written since its last flush,
but the log still has their records. Reads return UNKNOWN until those records are indexed again,
because the incomplete index could make a stored entry look absent (R16).
"""

from typing import Final

from bookie.index import Index, IndexBatch
from bookie.ledger_state import LedgerState, NodeState
from bookie.log_files import LogFiles, file_name, is_run
from bookie.record import LOG_START, Location, LogPosition, RecordKind
from bookie.scan import Damage, FoundCommit, scan_file
from magnetar.errors import CorruptRecord
from magnetar.runtime.clock import yield_to_loop

_BATCH_RECORDS: Final = 512


async def catch_up(index: Index, files: LogFiles, reached: LogPosition) -> None:
    """Index the log records from the last indexed position up to the position `reached`.

    Raises StorageError, after which the call can be retried.
    """
    await files.usage.load(index)
    start = index.position() or LOG_START
    batch = IndexBatch(is_repeated=True)
    for file_id in files.ids():
        if is_run(file_id) or not start.file_id <= file_id <= reached.file_id:
            continue
        first = start.offset if file_id == start.file_id else 0
        for found in scan_file(files[file_id], file_id, first):
            if isinstance(found, Damage) or not _is_indexable(found):
                # Without the damaged records, the index would report stored entries as missing. The
                # next start examines the damage.
                raise CorruptRecord(
                    f"cannot update the index: log file {file_name(file_id)} is damaged; restart"
                    " this bookie"
                )
            if found.end > reached:
                break
            _add_commit(batch, found, index)
            if len(batch.locations) >= _BATCH_RECORDS:
                files.usage.write(batch)
                batch = IndexBatch(is_repeated=True)
                await yield_to_loop()
    batch.position = reached
    files.usage.write(batch)


def _is_indexable(commit: FoundCommit) -> bool:
    """Return whether the commit is intact enough to be indexed.

    The index needs every record's header. It also needs every record's body, except an entry's
    payload.
    """
    return commit.damaged_at is None and all(
        record.body_is_intact or record.header.kind == RecordKind.ADD for record in commit.records
    )


def _add_commit(batch: IndexBatch, commit: FoundCommit, index: Index) -> None:
    """Add the commit's records to the index batch.

    If there are several state records for a ledger, the last one wins.
    """
    for record in commit.records:
        header = record.header
        if header.kind == RecordKind.ADD:
            location = Location(commit.file_id, record.offset, header.length)
            batch.add(header.ledger_id, header.entry_ids, location)
        elif header.kind == RecordKind.LEDGER_STATE:
            batch.states[header.ledger_id] = record.body
            if LedgerState.decode(record.body).deleted:
                batch.forgotten.append(header.ledger_id)
        elif header.kind == RecordKind.NODE_STATE:
            known = NodeState.decode(batch.node_state or index.node_state() or record.body)
            batch.node_state = NodeState.decode(record.body).merged(known).encode()
        elif header.kind == RecordKind.FILES:
            batch.files = record.body
