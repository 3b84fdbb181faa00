"""Describes a compacted run from its ledger alone, after a restore has lost the topic's record."""

from broker.topic.compaction.rewrite import RunFigures
from broker.topic.log.compacted_entry import CompactedEntry, parse_block
from ledger.driver import ReadHandle
from magnetar.entry import parse_prefix
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.ids import EntryId
from metadata.compaction import CompactedRun


def first_of_block(body: bytes) -> CompactedEntry | None:
    """Return the first compacted entry in a ledger's entry, or None if that is no block."""
    try:
        first = parse_block(body)[0]
        parse_prefix(first.body)
    except CorruptRecord, InvalidFrame:
        return None
    return first


async def run_in(ledger: ReadHandle) -> CompactedRun | None:
    """Read a closed ledger, and return its run, or None if it holds something else."""

    async def block(number: int) -> bytes:
        return (await ledger.read(EntryId(number), 1, 1))[0].body

    if ledger.last_entry < 0 or (first := first_of_block(await block(0))) is None:
        return None
    figures, size_bytes, time_ms = RunFigures(first.since), 0, 0
    for number in range(ledger.last_entry + 1):
        body = await block(number)
        size_bytes += len(body)
        for entry in parse_block(body):
            figures.add(entry)
            time_ms = max(time_ms, entry.compacted_ms)
    return figures.run(ledger.ledger_id, ledger.last_entry + 1, size_bytes, time_ms)
