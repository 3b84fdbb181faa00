"""Shows one ledger, without fencing it. A missing ledger raises LedgerNotFound."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

from ledger.repair.assembly import RepairParts
from ledger.wire import StoredEntry
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import EntryUnknown, InvalidFrame
from magnetar.ids import EntryId, LedgerId
from metadata.ledgers import Fragment, LedgerState
from metadata.topics import all_topics
from server.tools.fsck import Report, count_copies

_BATCH_ENTRIES: Final = 256
_BATCH_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class Description:
    """The details of one ledger. `entries` counts confirmed entries. Unknown values are None."""

    ledger_id: LedgerId
    topic: str | None
    state: LedgerState
    entries: int | None
    size_bytes: int | None
    ensemble_size: int
    write_quorum: int
    ack_quorum: int
    created_ms: int
    properties: dict[str, str]
    bookies_down: list[str]
    fragments: tuple[Fragment, ...]


@dataclass(frozen=True, slots=True)
class StoredMessage:
    """One message of an entry."""

    entry_id: EntryId
    batch_index: int
    append_time_ms: int
    producer: str
    sequence_id: int
    key: str | None
    properties: dict[str, str]
    payload: bytes


async def inspect(parts: RepairParts, ledger_id: LedgerId) -> Description:
    """Describe a ledger. This searches all topics, because a ledger does not name its topic."""
    record, _ = await parts.records.get(ledger_id)
    try:
        entries = (await parts.ledgers.open(ledger_id)).last_entry + 1
    except EntryUnknown:
        entries = None
    owners = (one.name async for one in all_topics(parts.store) if ledger_id in one.every_ledger)
    return Description(
        ledger_id,
        await anext(owners, None),
        record.state,
        entries,
        record.length_bytes or None,
        record.ensemble_size,
        record.write_quorum,
        record.ack_quorum,
        record.created_ms,
        dict(record.properties),
        sorted(record.bookies.difference(parts.roster.now().running)),
        record.fragments,
    )


async def verify(parts: RepairParts, ledger_id: LedgerId, *, repair: bool) -> Report:
    """Read and check all copies of a ledger, as `fsck` does."""
    await parts.records.get(ledger_id)
    return await count_copies(parts, [ledger_id], repair=repair)


async def read(
    parts: RepairParts, ledger_id: LedgerId, first: int = 0, last: int | None = None
) -> AsyncIterator[StoredEntry]:
    """Yield the confirmed entries from `first` to `last`. Raises EntryUnknown or EntryNotFound."""
    ledger = await parts.ledgers.open(ledger_id)
    end = 1 + (ledger.last_entry if last is None else min(last, ledger.last_entry))
    while first < end:
        entries = await ledger.read(EntryId(first), min(end - first, _BATCH_ENTRIES), _BATCH_BYTES)
        first += len(entries)
        for entry in entries:
            yield entry


def messages_in(entry: StoredEntry) -> list[StoredMessage]:
    """Decode the messages of an entry.

    The list is empty if the entry holds something else, such as a topic's state.
    """
    try:
        prefix, batch = parse_prefix(entry.body)
        view = EntryView(batch)
        return [
            StoredMessage(
                entry.entry_id,
                index,
                prefix.append_time_ms,
                view.header.producer_name,
                view.sequence_id(index),
                view.key(index),
                view.properties(index),
                payload,
            )
            for index, payload in enumerate(view.payloads())
        ]
    except InvalidFrame:
        return []
