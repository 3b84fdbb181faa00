"""Withdraws the origin ids of messages that a restored topic lists, but cannot deliver (G14).

A transaction that was open in the backup may have committed since, and reached a peer. Its messages
are listed under an origin that no peer has. Passing them then acknowledges nothing at a peer, and
the peer's copies are not taken for duplicates. The same goes for ledgers that the restore lacks.
"""

from collections.abc import Iterable, Iterator
from itertools import batched
from typing import Final

from broker.topic.log.holes import Hole
from broker.topic.replication.replica import Replica
from broker.topic.state.origin_map import OriginLedger, OriginRun
from broker.topic.state.replication_records import RunsAdded
from broker.topic.state.replication_state import RUNS_PER_RECORD
from broker.topic.state.transaction_state import Ranges
from ledger.managed_log import ManagedLog
from ledger.position import Position
from magnetar.errors import ConnectionFailed
from magnetar.ids import EntryId

_SEPARATOR: Final = "//"


def _prefix(replica: Replica) -> str:
    """Return the start of the withdrawn origins. It names no cluster, so no route carries them."""
    return f"{_SEPARATOR}{replica.origin}{_SEPARATOR}"


def _is_withdrawn(ledger: OriginLedger) -> bool:
    return ledger.origin.startswith(_SEPARATOR)


def _original(ledger: OriginLedger) -> OriginLedger:
    return ledger._replace(origin=ledger.origin.rpartition(_SEPARATOR)[2])


def withdraw_at_load(replica: Replica) -> None:
    """Withdraw the ids of the undecided messages from before a restore, and of those in its gap."""
    log = replica.log
    undecided = [transaction.ranges for transaction in log.transactions.open.values()]
    undecided.append(replica.ledger.unknown_outcomes)
    found = [part for ranges in undecided for part in ranges.between(0, log.gaps.end)]
    # The gap of an empty log begins at 0, and so also covers what was consumed and deleted.
    found += [(first or replica.ledger.floor_at_load, end) for first, end in log.gaps.ranges]
    _withdraw(replica, sorted(found))


async def probe_restored_ledgers(replica: Replica) -> None:
    """Read the ledgers that a restore may lack, since a subscription can skip them unread."""
    log = replica.log
    if log.gaps.restored_below and isinstance(log.managed, ManagedLog):
        searched_below = 0
        for ledger_id in await log.managed.ledgers_without_record(log.gaps.restored_below):
            if ledger_id >= searched_below:
                following = await log.next_readable(Position(ledger_id, EntryId(-1)))
                searched_below = following.ledger_id if following else log.gaps.restored_below


async def withdraw_missing(replica: Replica, hole: Hole) -> bool:
    """Withdraw the ids in ledgers that a restore lacks, and return whether there were any."""
    log = replica.log
    first = replica.ledger.floor_at_load
    for info in reversed(log.managed.record.ledgers):
        if info.ledger_id < hole.first.ledger_id and (entries := log.managed.entries_of(info)):
            last = await log.next_stored(Position(info.ledger_id, EntryId(entries - 2)))
            first = log.end_ordinal if last is None else last.end_ordinal
            break
    if replica.topic.closing or log.managed.record.ledger(hole.first.ledger_id) is None:
        return False
    end = log.end_ordinal if hole.following is None else hole.following.first_ordinal
    return _withdraw(replica, [(first, min(end, log.gaps.end))])


def _withdraw(replica: Replica, ranges: Iterable[tuple[int, int]]) -> bool:
    runs = [
        run._replace(ledger=run.ledger._replace(origin=_prefix(replica) + run.ledger.origin))
        for first, end in ranges
        for run in replica.state.log.between(first, end)
        if not _is_withdrawn(run.ledger) and run.ledger != replica.state.values_ledger
    ]
    _rename(replica, runs)
    return bool(runs)


def reinstate_ids(replica: Replica, committed: Ranges) -> None:
    """Give their ids back to the messages of a transaction that the backup had committed."""
    gaps = replica.log.gaps
    runs = [
        run._replace(ledger=_original(run.ledger))
        for part in committed.between(0, gaps.end)
        for first, end in gaps.outside(*part)
        for run in replica.state.log.between(first, end)
        if _is_withdrawn(run.ledger)
    ]
    _rename(replica, runs)


def _rename(replica: Replica, runs: list[OriginRun]) -> None:
    if not runs:
        return
    for record in replica.state.changes():  # a replay must find the runs that are renamed
        replica.ledger.write(record, lambda _error: None)
    for some in batched(runs, RUNS_PER_RECORD, strict=False):
        replica.record(RunsAdded(scheduled=False, runs=some))


def refuse_if_undecided(replica: Replica) -> None:
    """Raise ConnectionFailed while withdrawn ids may still be reinstated."""
    if replica.log.transactions.open_from < replica.log.gaps.end:
        raise ConnectionFailed(
            f"cluster {replica.site.peers.own_name} is ending the transactions from before its"
            " restore; replication continues afterwards"
        )


def lacking_runs(replica: Replica) -> Iterator[OriginRun]:
    """Yield the withdrawn ids whose messages no peer has sent back."""
    origins = replica.state.log
    for run in origins.between(0, replica.log.gaps.end):
        if _is_withdrawn(run.ledger):
            ledger = _original(run.ledger)
            returned = Ranges()
            for copy in origins.find(ledger, run.number, run.length):
                returned.add(copy.number, copy.number + copy.length)
            for number, end in returned.outside(run.number, run.number + run.length):
                yield OriginRun(0, end - number, ledger, number)
