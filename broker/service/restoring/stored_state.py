"""Reads the state records of a backup's topics."""

from collections.abc import Mapping
from typing import NamedTuple

from broker.topic.state.record_table import RecordTable
from broker.topic.state.state_records import StateRecord
from ledger.backup.manifest import BackedUpLedger
from ledger.backup.restore_reader import DAMAGE, BackupReader
from ledger.state_tail import StateTail
from magnetar.ids import LedgerId
from metadata.topics import TopicRecord
from serverlib.in_turns import in_turns


class StoredState(NamedTuple):
    """A topic's records. If there is a `problem`, they are those before the damage."""

    records: list[StateRecord]
    problem: str


async def read_state(
    topic: TopicRecord,
    ledgers: Mapping[LedgerId, BackedUpLedger],
    reader: BackupReader,
    table: RecordTable,
) -> StoredState:
    """Read the last snapshot and the records after it. Raises ObjectStoreError or CorruptRecord."""
    tail = StateTail()
    problem = ""
    for ledger_id in topic.state_ledgers:
        problem = ledgers[ledger_id].lost
        try:
            async for entries in reader.entries(ledgers[ledger_id]):
                tail.add(entries)
        except DAMAGE as error:
            problem = str(error)
        if problem:
            break
    return StoredState([table.decode(data) async for data in in_turns(tail.records)], problem)


def earlier_state_note(topic: str) -> str:
    """Tell the operator what the loss of a topic's last state records means."""
    return (
        f"The state of {topic} is damaged, so it has an earlier or an empty one, and its expiry is"
        " suspended. Acknowledged messages can come again. Messages of transactions with a lost"
        " outcome are not delivered. Create any missing subscription at the earliest message."
    )
