"""Keeps the cross-cluster ids of locally published messages unique after a restore (G8).

Such an id, called an *origin id*, consists of a ledger id and a message number. A cluster that was
restored from a backup reuses both, so peers would discard its new messages as duplicates. The
cluster cannot tell that it was restored until it reaches a peer. Therefore, each time a broker
loads a topic, it derives a large number (the *offset*) from its clock and adds it to the ledger id
in new origin ids.
"""

from typing import Final

from broker.topic.replication.replica import Replica
from broker.topic.state.origin_map import HERE, OriginLedger, schedule_key, schedule_number
from broker.topic.state.replication_records import LedgerOffset, OriginsForgotten, RunsLost

LEDGERS_PER_MS: Final = 1 << 16
"""The number of ledger ids reserved for each millisecond of wall-clock time.

No cluster creates ledgers that fast, so ids derived from a later time are always higher.
"""


def next_offset(replica: Replica) -> int:
    offsets = replica.state.offsets
    return max(replica.clock.wall_ms() * LEDGERS_PER_MS, offsets[-1].offset if offsets else 0)


async def begin_offset(replica: Replica) -> None:
    """Choose and store the number to add to new ledger ids when they are reported to peers.

    The number comes from the clock, so message ids stay unique even if a restore from a backup
    causes ledger ids to be reused. Call this when a replicated topic is loaded, before anything is
    appended.
    """
    if not replica.state.verifies:
        _enable_verification(replica)
    await _remove_lost_runs(replica)
    last = replica.state.offsets[-1]
    await replica.record_durably(
        LedgerOffset(
            max(replica.log.last_position.ledger_id + 1, last.first_log_ledger),
            max(replica.end.record.ledger_id + 1, last.first_schedule_ledger),
            next_offset(replica),
        )
    )


async def _remove_lost_runs(replica: Replica) -> None:
    """Forget the cross-cluster ids of messages that were lost in a restore from a metadata backup.

    The restored metadata lacks the ledgers created after the backup, but the topic's state may
    still list their messages. Peers must not be told that these messages are stored here.
    """
    log, state, record = replica.log, replica.state, replica.log.managed.record
    was_restored = replica.ledger.checkpoint_position.ledger_id > record.last_ledger_id
    if was_restored:
        entry = await log.last_stored()
        replica.record(RunsLost(False, entry.end_ordinal if entry else 0, state.log.end))
    first = schedule_key(max([record.schedule_covered[0], *record.schedule_ledgers]) + 1, 0)
    if (was_restored or record.schedule_ledgers) and state.schedule.end > first:
        replica.record(RunsLost(True, first, state.schedule.end))


def _enable_verification(replica: Replica) -> None:
    """Upgrade stored replication state to the format that can detect a cluster's lost messages."""
    log, last = replica.log, replica.end.record
    newest_ledger = max(log.managed.record.last_ledger_id, 0)
    replica.record(
        OriginsForgotten(
            (
                *replica.state.watermarks,
                (OriginLedger(HERE, newest_ledger), log.end_ordinal),
                (
                    OriginLedger(HERE, max(last.ledger_id, 0), True),
                    schedule_number(last.entry_id + 1),
                ),
            )
        )
    )
    replica.record(LedgerOffset(0, 0, 0))
