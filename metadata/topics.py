"""Stores each topic's owner and ledgers in one record, so that one compare-and-set updates both."""

import asyncio
import builtins
import logging
from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from magnetar.errors import AlreadyClosed, InvalidArgument, InvalidFrame, MetadataError, NotFound
from magnetar.ids import BrokerId, LedgerId
from metadata import paths
from metadata.activity import HandedOver, decode_handed_over, encode_handed_over
from metadata.compaction import NOT_COMPACTED, Compaction, decode_compaction, encode_compaction
from metadata.gaps import NO_GAPS, Gaps, decode_gaps, encode_gaps
from metadata.layouts import Marks, decode_mark, encode_mark
from metadata.ledger_pages import (
    OFFLOAD_FORMAT_VERSION,
    PAGE_LEDGERS,
    LedgerPages,
    PageName,
    cut,
    decode_info,
    encode_info,
    is_obsolete,
)
from metadata.ledger_pages import LedgerInfo as LedgerInfo
from metadata.records import FORMAT_VERSION, Json, RecordReader, encode_record
from metadata.retained import NO_RETAINED, RetainedLedgers, decode_retained, encode_retained
from metadata.scheduled_topics import ScheduledTopics
from metadata.store import Cancel, Guard, KnownVersion, MetadataStore, child_names
from metadata.topic_nodes import TopicNodes, TopicVersion
from metadata.unloaded_state import UnloadedState, decode_unloaded, encode_unloaded

TOPIC_FORMAT_VERSION: Final = 2
"""The format version of topic records whose oldest ledgers are listed in separate nodes (pages).

Older releases must refuse this format. They do not read pages, so they would assume that the oldest
ledgers were trimmed.
"""
NO_LEDGER_ID: Final = LedgerId(-1)
"""The `last_ledger_id` of a topic that never had a ledger."""
BUCKETS_AT_ONCE: Final = 16
"""The number of hash buckets (folders of topic nodes) that are listed at the same time."""

TOPICS_AT_ONCE: Final = 64
SMALL_RECORD_BYTES: Final = 4 << 10

NOTHING_COVERED = (-1, -1)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Owner:
    """The broker process that owns a topic. `incarnation` changes when the broker restarts, and
    `epoch` grows with every change of owner.
    """

    broker_id: BrokerId
    incarnation: str
    epoch: int


@dataclass(frozen=True, slots=True)
class ScheduleRun:
    """A ledger that holds delayed messages sorted by delivery time.

    `entries` is -1 while the ledger is being written. If the topic changes owner during the write,
    the new owner deletes the unfinished ledger.
    """

    ledger_id: LedgerId
    entries: int = -1
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class TopicRecord:
    """A topic's record: its owner and all its ledgers.

    - `last_ledger_id`: the highest ledger id ever added; only higher ids may be added
    - `next_ordinal`: the offset of the first message after the last closed ledger
    - `trimmed_ledgers`: the number of ledgers removed so far
    - `doomed_ledgers`: removed ledgers whose deletion may still be pending
    - `deleting`: the topic counts as deleted, and any broker may complete the deletion
    - `keeps_limits`: the deletion keeps the topic's grants and protected policies

    Delayed messages are stored in arrival order first, and later copied in order of delivery time:

    - `schedule_ledgers`: the ledgers in arrival order
    - `schedule_runs`: the ledgers with the sorted copies
    - `schedule_covered`: the (ledger id, entry id) up to which the copying is complete
    - `schedule_covered_sequence`: all delayed messages with lower sequence numbers are copied
    """

    name: str
    owner: Owner | None = None
    ledgers: tuple[LedgerInfo, ...] = ()
    state_ledgers: tuple[LedgerId, ...] = ()
    last_ledger_id: LedgerId = NO_LEDGER_ID
    next_ordinal: int = 0
    created_ms: int = 0
    trimmed_ledgers: int = 0
    terminated: bool = False
    properties: tuple[tuple[str, str], ...] = ()
    deleting: bool = False
    doomed_ledgers: tuple[LedgerId, ...] = ()
    schedule_ledgers: tuple[LedgerId, ...] = ()
    schedule_runs: tuple[ScheduleRun, ...] = ()
    schedule_covered: tuple[int, int] = NOTHING_COVERED
    schedule_covered_sequence: int = 0
    pages: tuple[PageName, ...] = ()
    """References to the separate nodes that list the topic's oldest ledgers.

    The tuple is empty if `ledgers` already lists every ledger. `TopicRepository.get` always returns
    such a complete record.
    """
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)
    unloaded: UnloadedState | None = field(default=None, kw_only=True)
    """The topic's size and backlogs, if the last owner has unloaded it cleanly."""
    layout_marks: Marks = field(default=(), kw_only=True)
    """In a partition of a resized topic, the ordinals at which the layout epochs begin."""
    compaction: Compaction = field(default=NOT_COMPACTED, kw_only=True)
    gaps: Gaps = field(default=NO_GAPS, kw_only=True)
    keeps_limits: bool = field(default=False, kw_only=True)
    retained: RetainedLedgers = field(default=NO_RETAINED, kw_only=True)
    offload_below: int = field(default=0, kw_only=True)
    """An operator has asked to offload the ledgers with lower ids. It is 0 once that is done."""
    handed_over: HandedOver | None = field(default=None, kw_only=True)
    """The times of the last uses, from a hand-off until the new owner's next write."""
    dead_letter_topics: tuple[str, ...] = field(default=(), kw_only=True)
    """The full names of the dead-letter topics that its subscriptions name."""
    own_routing_ms: int = field(default=0, kw_only=True)
    """No producer has chosen this partition itself after this time, which may be in the future."""

    def ledger(self, ledger_id: int) -> LedgerInfo | None:
        """Return the ledger of the log that has this id, or None."""
        at = bisect_left(self.ledgers, ledger_id, key=lambda info: info.ledger_id)
        return next((one for one in self.ledgers[at : at + 1] if one.ledger_id == ledger_id), None)

    def with_ledger(self, changed: LedgerInfo) -> TopicRecord:
        """Return the record with `changed` in place of the ledger that has its id."""
        ledgers = (changed if one.ledger_id == changed.ledger_id else one for one in self.ledgers)
        return replace(self, ledgers=tuple(ledgers))

    @property
    def offloaded_bytes(self) -> int:
        """The size of the log's ledgers that have an object."""
        return sum(info.size_bytes for info in self.ledgers if info.offload is not None)

    @property
    def store_only_bytes(self) -> int:
        """The part of `offloaded_bytes` that the bookies no longer have."""
        return sum(info.size_bytes for info in self.ledgers if not info.on_bookies)

    @property
    def has_schedule(self) -> bool:
        """Whether the topic may have undelivered delayed messages."""
        return bool(self.schedule_ledgers or self.schedule_runs)

    @property
    def oldest_ledger(self) -> LedgerId:
        """The first ledger of the log, or NO_LEDGER_ID."""
        if self.pages:
            return self.pages[0].first_ledger
        return self.ledgers[0].ledger_id if self.ledgers else NO_LEDGER_ID

    @property
    def every_ledger(self) -> tuple[LedgerId, ...]:
        """The ids of all the topic's ledgers on bookies, of every kind. These ledgers are deleted
        with the topic.
        """
        named = (info.ledger_id for info in self.ledgers if info.on_bookies)
        runs = (*(run.ledger_id for run in self.schedule_runs), *self.compaction.ledgers)
        runs += self.retained.ledgers
        return (*named, *self.state_ledgers, *self.schedule_ledgers, *runs, *self.doomed_ledgers)


def encode_topic(record: TopicRecord) -> bytes:
    owner: Json = None
    if record.owner is not None:
        owner = {
            "broker": record.owner.broker_id,
            "incarnation": record.owner.incarnation,
            "epoch": record.owner.epoch,
        }
    fields: dict[str, Json] = {
        "name": record.name,
        "owner": owner,
        "ledgers": [encode_info(info) for info in record.ledgers],
        "state_ledgers": [*record.state_ledgers],
        "last_ledger_id": record.last_ledger_id,
        "next_ordinal": record.next_ordinal,
        "created_ms": record.created_ms,
        "trimmed_ledgers": record.trimmed_ledgers,
        "terminated": record.terminated,
        "properties": dict(record.properties),
    }
    if record.deleting:
        fields["deleting"] = True
    if record.keeps_limits:
        fields["keeps_limits"] = True
    if record.doomed_ledgers:
        fields["doomed_ledgers"] = [*record.doomed_ledgers]
    if record.unloaded is not None:
        fields["unloaded"] = encode_unloaded(record.unloaded)
    if record.layout_marks:
        fields["layout_marks"] = [encode_mark(mark) for mark in record.layout_marks]
    if record.compaction != NOT_COMPACTED:
        fields["compaction"] = encode_compaction(record.compaction)
    if record.gaps != NO_GAPS:
        fields["gaps"] = encode_gaps(record.gaps)
    if record.retained != NO_RETAINED:
        fields["retained"] = encode_retained(record.retained)
    if record.offload_below:
        fields["offload_below"] = record.offload_below
    if record.handed_over is not None:
        fields["handed_over"] = encode_handed_over(record.handed_over)
    if record.dead_letter_topics:
        fields["dead_letter_topics"] = [*record.dead_letter_topics]
    if record.own_routing_ms:
        fields["own_routing_ms"] = record.own_routing_ms
    fields |= _encode_schedule(record)
    version = FORMAT_VERSION
    if record.pages:
        fields["pages"] = [[page.name, page.first_ledger] for page in record.pages]
        version = TOPIC_FORMAT_VERSION
    if any(info.offload for info in record.ledgers):
        version = OFFLOAD_FORMAT_VERSION
    return encode_record(fields, record.unknown_fields, version)


def _encode_schedule(record: TopicRecord) -> dict[str, Json]:
    """Return the record's fields about delayed messages. The result is empty if the topic never had
    delayed messages.
    """
    fields: dict[str, Json] = {}
    if record.schedule_ledgers:
        fields["schedule_ledgers"] = [*record.schedule_ledgers]
    if record.schedule_runs:
        fields["schedule_runs"] = [
            [run.ledger_id, run.entries, run.size_bytes] for run in record.schedule_runs
        ]
    if record.schedule_covered != NOTHING_COVERED:
        fields["schedule_covered"] = [*record.schedule_covered]
    if record.schedule_covered_sequence:
        fields["schedule_covered_sequence"] = record.schedule_covered_sequence
    return fields


def decode_topic(value: bytes) -> TopicRecord:
    """Decode a plain topic's record.

    Raises InvalidFrame if it is malformed, NotSupported if its format is newer, and InvalidArgument
    if the topic is partitioned.
    """
    return _decode_small_topic(value) if len(value) <= SMALL_RECORD_BYTES else _decode_topic(value)


@lru_cache(64)  # creating, loading and deleting a topic each read its record repeatedly
def _decode_small_topic(value: bytes) -> TopicRecord:
    return _decode_topic(value)


def _decode_topic(value: bytes) -> TopicRecord:
    reader = RecordReader("topic", value, OFFLOAD_FORMAT_VERSION)
    if reader.take("partitions") is not None:
        name = reader.text("name")
        raise InvalidArgument(
            f"{name} is partitioned; use one of its partitions, such as {name}-partition-0"
        )
    owner, unloaded = _decode_owner(reader.take("owner")), decode_unloaded(reader.take("unloaded"))
    marks = tuple(map(decode_mark, reader.items("layout_marks")))
    compaction = decode_compaction(reader.take("compaction"))
    gaps, keeps_limits = decode_gaps(reader.take("gaps")), reader.flag("keeps_limits")
    retained = decode_retained(reader.take("retained"))
    offload_below = reader.number("offload_below", 0)
    handed_over = decode_handed_over(reader.take("handed_over"))
    dead_letter_topics = reader.texts("dead_letter_topics")
    own_routing_ms = reader.number("own_routing_ms", 0)
    return TopicRecord(
        name=reader.text("name"),
        owner=owner,
        ledgers=tuple(decode_info(part) for part in reader.items("ledgers")),
        state_ledgers=tuple(LedgerId(number) for number in reader.numbers("state_ledgers")),
        last_ledger_id=LedgerId(reader.number("last_ledger_id")),
        next_ordinal=reader.number("next_ordinal"),
        created_ms=reader.number("created_ms"),
        trimmed_ledgers=reader.number("trimmed_ledgers", 0),
        terminated=reader.flag("terminated"),
        properties=reader.properties(),
        deleting=reader.flag("deleting"),
        doomed_ledgers=tuple(LedgerId(number) for number in reader.numbers("doomed_ledgers")),
        schedule_ledgers=tuple(LedgerId(number) for number in reader.numbers("schedule_ledgers")),
        schedule_runs=tuple(_decode_run(part) for part in reader.items("schedule_runs")),
        schedule_covered=_decode_covered(reader.numbers("schedule_covered")),
        schedule_covered_sequence=reader.number("schedule_covered_sequence", 0),
        pages=tuple(_decode_page_name(part) for part in reader.items("pages")),
        unknown_fields=reader.rest(),
        unloaded=unloaded if unloaded and owner and unloaded.epoch == owner.epoch else None,
        layout_marks=marks,
        compaction=compaction,
        gaps=gaps,
        keeps_limits=keeps_limits,
        retained=retained,
        offload_below=offload_below,
        handed_over=handed_over,
        dead_letter_topics=dead_letter_topics,
        own_routing_ms=own_routing_ms,
    )


def _decode_page_name(part: Any) -> PageName:
    match part:
        case [str(name), int(first_ledger)] if name:
            return PageName(name, LedgerId(first_ledger))
    raise InvalidFrame("malformed page name in a stored topic record")


def _decode_run(part: Any) -> ScheduleRun:
    if not isinstance(part, list) or len(part) < 3 or not all(type(n) is int for n in part):
        raise InvalidFrame(
            "invalid topic record: an item in the list of delayed-message ledgers is malformed"
        )
    return ScheduleRun(LedgerId(part[0]), *part[1:3])


def _decode_covered(numbers: tuple[int, ...]) -> tuple[int, int]:
    if not numbers:
        return NOTHING_COVERED
    if len(numbers) != 2:
        raise InvalidFrame(
            "invalid topic record: the field `schedule_covered` must hold two numbers"
        )
    return numbers[0], numbers[1]


def _decode_owner(part: Any) -> Owner | None:
    if part is None:
        return None
    reader = RecordReader.nested("topic owner", part)
    return Owner(
        BrokerId(reader.text("broker")), reader.text("incarnation"), reader.number("epoch")
    )


class TopicRepository:
    """Stores the records of topics under compare-and-set.

    Writes are retried after a lost response to find out their outcome. A long ledger list is split
    into separate nodes (pages).
    """

    def __init__(self, store: MetadataStore, page_ledgers: int = PAGE_LEDGERS) -> None:
        self._store = store
        self._page_ledgers = page_ledgers
        self._nodes = TopicNodes(store)
        self._pages = LedgerPages(store)
        self.scheduled = ScheduledTopics(store)

    async def create(self, record: TopicRecord) -> None:
        """Store a new topic's record. Raises AlreadyExists."""
        await self._nodes.create(record.name, encode_topic(record))

    async def get(self, name: str, bucket: Guard | None = None) -> tuple[TopicRecord, TopicVersion]:
        """Return a topic's record, with its complete ledger list, and the record's version. Raises
        NotFound.

        `bucket` is the version of the topic's parent node, which becomes part of the returned
        version. Pass `TopicVersion.bucket` from an earlier call to save reading the parent.
        """
        incomplete = b""
        while True:
            value, version = await self._nodes.get(name, bucket)
            record = decode_topic(value)
            if not record.pages:
                return record, version
            try:
                pages = await self._pages.read(name, record.pages)
            except NotFound as error:
                if value == incomplete:
                    raise InvalidFrame(
                        f"part of the ledger list of {name} is missing from the metadata: {error};"
                        " restore the metadata from a backup"
                    ) from error
                incomplete = value  # it may have changed meanwhile, and no longer name the page
                continue
            ledgers = (*chain.from_iterable(page.ledgers for page in pages), *record.ledgers)
            return replace(record, ledgers=ledgers, pages=()), version._replace(pages=pages)

    async def peek(self, name: str) -> TopicRecord:
        """Return a topic's record without reading the separate nodes that list its oldest ledgers.

        If the result's `pages` field is not empty, the ledger list is incomplete. An incomplete
        record must not be passed to `update`. Raises NotFound.
        """
        return decode_topic((await self._store.get(paths.topic(name))).value)

    async def update(self, record: TopicRecord, version: TopicVersion) -> TopicVersion:
        """Replace the record if `version` is current, and return the new version.

        BadVersion means that another broker has taken over the topic. The caller must then stop
        writing to the topic's log permanently (M2).
        """
        if record.pages:
            raise InvalidArgument(
                f"cannot write the record of topic {record.name}: its ledger list is incomplete,"
                " because the record was read without its old ledgers"
            )
        parts = cut(record.ledgers, version.pages, version.node, version.digest, self._page_ledgers)
        named = tuple(page.named for page in parts.pages)
        value = encode_topic(replace(record, ledgers=parts.rest, pages=named) if named else record)
        names = {page.name for page in parts.pages}
        if names == {page.name for page in version.pages}:
            fresh = await self._nodes.put(record.name, value, version)
        else:
            there = await self._pages.names(record.name)
            await self._pages.write(record.name, parts.new)
            fresh = await self._put_with_pages(record.name, value, version)
            left = [name for name in there if name not in names and is_obsolete(name, version.node)]
            await self._clean(self._pages.delete(record.name, left))
        return fresh._replace(pages=parts.pages)

    async def _put_with_pages(self, name: str, value: bytes, version: TopicVersion) -> TopicVersion:
        try:
            return await self._nodes.put(name, value, version)
        except NotFound:
            await self._clean(self._pages.forget(name))
            raise

    async def delete(self, name: str, version: TopicVersion) -> None:
        """Delete a topic's record.

        The caller must delete the topic's ledgers first. Raises BadVersion or NotFound.
        """
        if version.pages:
            # First, so that a broker that continues an interrupted deletion finds the topic and its
            # pages.
            bare = replace(await self.peek(name), ledgers=(), pages=())
            version = await self.update(bare, version)
        await self._nodes.delete(name, version)
        await self._clean(self._pages.forget(name))

    async def _clean(self, deletion: Awaitable[None]) -> None:
        """Wait for the deletion of unused pages (nodes with parts of a topic's ledger list).

        A failure is logged instead of raised, because leftover pages do no harm. They are deleted
        when the next page is written or the topic is deleted.
        """
        try:
            await deletion
        except (AlreadyClosed, MetadataError) as error:
            _log.info("unused pages of ledgers will be deleted later: %s", error)

    async def list(self, tenant: str, namespace: str) -> builtins.list[str]:
        """Return the sorted full names of a namespace's topics.

        The list includes both partitioned topics and their partitions. It is not a consistent
        snapshot.
        """
        folder = paths.topics_of(tenant, namespace)
        return await names_in_buckets(self._store, folder, tenant, namespace)

    def watch(
        self, name: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        """Call `callback` after the record changes, and after a reconnect.

        `MetadataStore.watch` describes `known`.
        """
        return self._store.watch(paths.topic(name), callback, known)


async def all_topics(
    store: MetadataStore, damaged: dict[str, InvalidFrame] | None = None
) -> AsyncIterator[TopicRecord]:
    """Yield the record of every topic, including topics whose namespace record is missing.

    A damaged record raises InvalidFrame, or is added to `damaged` if that is given.
    """
    topics = TopicRepository(store)

    async def read(name: str) -> TopicRecord | None:
        try:
            found = await topics.get(name)
        except NotFound:
            return None
        except InvalidFrame as error:
            if damaged is None:
                raise
            damaged[name] = error
            return None
        except InvalidArgument:  # partitioned: its partitions are listed too
            return None
        return found[0]

    for tenant in await child_names(store, paths.TOPICS):
        for namespace in await child_names(store, f"{paths.TOPICS}/{tenant}"):
            names = await topics.list(*map(paths.decode_name, (tenant, namespace)))
            for start in range(0, len(names), TOPICS_AT_ONCE):
                records = await asyncio.gather(*map(read, names[start : start + TOPICS_AT_ONCE]))
                for record in filter(None, records):
                    yield record


async def names_in_buckets(
    store: MetadataStore, folder: str, tenant: str, namespace: str
) -> list[str]:
    """Return the sorted full names of the topics that have a node below `folder`.

    The nodes are in subfolders, one per hash bucket.
    """
    buckets = await child_names(store, folder)
    names: list[str] = []
    for start in range(0, len(buckets), BUCKETS_AT_ONCE):
        some = buckets[start : start + BUCKETS_AT_ONCE]
        lists = await asyncio.gather(*(child_names(store, f"{folder}/{one}") for one in some))
        for part in chain.from_iterable(lists):
            names.append(f"{paths.PERSISTENT}{tenant}/{namespace}/{paths.decode_name(part)}")
    return sorted(names)
