"""Shows one ledger, without fencing it. A missing ledger raises LedgerNotFound."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Final

from ledger.offload.search import best_of, uploads_of
from ledger.offload.store import OffloadStore
from ledger.repair.assembly import RepairParts
from ledger.wire import LedgerEntry
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import (
    EntryNotFound,
    EntryUnknown,
    InvalidArgument,
    InvalidFrame,
    LedgerNotFound,
)
from magnetar.ids import EntryId, LedgerId
from metadata.ledgers import Fragment, LedgerState
from metadata.topics import LedgerInfo, all_topics
from server.tools.fsck import Report, check_objects, count_copies
from server.tools.objects import NO_STORE

_BATCH_ENTRIES: Final = 256
_BATCH_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """The details of one ledger. Unknown values are None.

    In an open ledger, `entries` counts what the bookies have, including writes in progress.
    """

    ledger_id: LedgerId
    topic: str | None
    state: LedgerState
    entries: int | None
    size_bytes: int | None
    ensemble_size: int | None = None
    write_quorum: int | None = None
    ack_quorum: int | None = None
    created_ms: int | None = None
    properties: dict[str, str] = field(default_factory=dict)
    bookies_down: list[str] = field(default_factory=list)
    fragments: tuple[Fragment, ...] = ()
    """Empty if the ledger is only in the object store."""
    object: str | None = None
    """The last part of the key of an offloaded ledger's object."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry, from either tier."""

    entry_id: EntryId
    body: bytes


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
    topic, info = await _place(parts, ledger_id)
    name = info.offload.name if info and info.offload else None
    if info is not None and not info.on_bookies:
        state = LedgerState.CLOSED
        return Description(
            ledger_id=ledger_id,
            topic=topic,
            state=state,
            entries=info.entries,
            size_bytes=info.size_bytes,
            object=name,
        )
    record, _ = await parts.records.get(ledger_id)
    try:
        entries = (await parts.ledgers.preview(ledger_id)).last_entry + 1
    except EntryUnknown:
        entries = None
    return Description(
        ledger_id=ledger_id,
        topic=topic,
        state=record.state,
        entries=entries,
        size_bytes=record.length_bytes or None,
        ensemble_size=record.ensemble_size,
        write_quorum=record.write_quorum,
        ack_quorum=record.ack_quorum,
        created_ms=record.created_ms,
        properties=dict(record.properties),
        bookies_down=sorted(record.bookies.difference(parts.roster.now().running)),
        fragments=record.fragments,
        object=name,
    )


async def _place(parts: RepairParts, ledger_id: LedgerId) -> tuple[str | None, LedgerInfo | None]:
    """Return the ledger's topic, and its item if it is a ledger of the topic's log."""
    async for topic in all_topics(parts.store, damaged={}):
        if (info := topic.ledger(ledger_id)) is not None or ledger_id in topic.every_ledger:
            return topic.name, info
    return None, None


async def verify(
    parts: RepairParts, ledger_id: LedgerId, *, repair: bool, objects: OffloadStore | None = None
) -> Report:
    """Read and check all copies of a ledger and every byte of its object, as `fsck` does.

    Raises InvalidArgument if the ledger is only in the object store, and none is given.
    """
    topic, info = await _place(parts, ledger_id)
    if info is None or info.on_bookies:
        await parts.records.get(ledger_id)
    elif objects is None:
        raise _offloaded(ledger_id)
    report = await count_copies(parts, [ledger_id], repair=repair)
    if topic and info and info.offload:
        await check_objects(parts, objects, [(topic, info)], report, deep=True)
    return report


def _offloaded(ledger_id: LedgerId) -> InvalidArgument:
    return InvalidArgument(f"ledger {ledger_id} was offloaded; {NO_STORE}")


async def read(
    parts: RepairParts,
    ledger_id: LedgerId,
    first: int = 0,
    last: int | None = None,
    objects: OffloadStore | None = None,
) -> AsyncIterator[Entry]:
    """Yield the confirmed entries from `first` to `last`, from the bookies or from an object.

    The object may be that of an unclaimed ledger. Raises EntryUnknown, EntryNotFound,
    ObjectStoreError, or InvalidArgument if the ledger was offloaded and no store is given.
    """
    try:
        async for entry in _read_bookies(parts, ledger_id, first, last):
            yield Entry(entry.entry_id, bytes(entry.body))
            first = entry.entry_id + 1
        return
    except LedgerNotFound, EntryNotFound:
        _, info = await _place(parts, ledger_id)
        if objects is None and info and info.offload:
            raise _offloaded(ledger_id) from None
        uploads = await uploads_of(objects, ledger_id) if objects else []
        named = [one for one in uploads if info and info.offload and one.name == info.offload.name]
        if not objects or not (found := await best_of(objects, named or uploads, verify=False)):
            raise
    async for bodies in found.entries(first):
        for body in bodies:
            if last is not None and first > last:
                return
            yield Entry(EntryId(first), body)
            first += 1


async def _read_bookies(
    parts: RepairParts, ledger_id: LedgerId, first: int, last: int | None
) -> AsyncIterator[LedgerEntry]:
    ledger = await parts.ledgers.open(ledger_id)
    end = 1 + (ledger.last_entry if last is None else min(last, ledger.last_entry))
    while first < end:
        entries = await ledger.read(EntryId(first), min(end - first, _BATCH_ENTRIES), _BATCH_BYTES)
        first += len(entries)
        for entry in entries:
            yield entry


def messages_in(entry: Entry) -> list[StoredMessage]:
    """Decode the messages of an entry.

    The list is empty if the entry holds something else, such as a topic's state.
    """
    try:
        prefix, batch = parse_prefix(entry.body)
        view = EntryView(batch)
        return [
            StoredMessage(
                entry_id=entry.entry_id,
                batch_index=index,
                append_time_ms=prefix.append_time_ms,
                producer=view.header.producer_name,
                sequence_id=view.sequence_id(index),
                key=view.key(index),
                properties=view.properties(index),
                payload=payload,
            )
            for index, payload in enumerate(view.payloads())
        ]
    except InvalidFrame:
        return []
