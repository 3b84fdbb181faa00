"""Stores the oldest part of a topic's long ledger list in separate nodes, called pages.

A topic's record is one node, which ZooKeeper limits to a megabyte. So the record lists only the
newest ledgers, and refers to pages for the others. Only `metadata.topics` uses this module.

Pages are immutable. Each is written for one update of the record, and its name begins with the
record version that the update expects. An update of version V has four steps:

1. List the existing pages.
2. Write the new pages.
3. Write the record. This step commits the update.
4. Delete each page from step 1 that the record does not refer to and whose version is at most V.

Step 4 is safe because other updates that expect version V or lower can no longer succeed. It
removes the pages of trimmed ledgers, and those left by a crash or a failed update. Listing comes
first so that step 4 cannot delete the pages of a recreated topic, whose versions start at 0 again.
"""

import asyncio
import contextlib
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import batched
from typing import Annotated, Any, Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotEmpty, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled
from metadata.declarations import Array, Converted, NonEmpty
from metadata.json_forms import form_of
from metadata.offloads import Offload
from metadata.records import FORMAT_VERSION, Json, RecordCodec
from metadata.store import MetadataStore, child_names

PAGE_LEDGERS: Final = 500
"""The number of ledgers in one page, a metadata node that holds part of a topic's ledger list.

When a topic's record lists twice this many ledgers, the older half moves to a new page. This keeps
the record within 72 KB, or 230 KB if all are offloaded.
"""
OFFLOAD_FORMAT_VERSION: Final = 3
"""The format version of pages and topic records with offloads, which older releases must refuse."""
NAME_BYTES: Final = 8
AT_ONCE: Final = 16
"""The number of pages (nodes with parts of a topic's ledger list) that are read, written or deleted
at the same time.
"""


@dataclass(frozen=True, slots=True)
class LedgerInfo:
    """One ledger of a topic's log. `entries` is -1 until the ledger is closed or recovered."""

    ledger_id: LedgerId
    entries: int = -1
    size_bytes: int = 0
    first_ordinal: int = 0
    closed_ms: int = 0
    last_append_ms: int = 0
    offload: Offload | None = field(default=None, kw_only=True)

    @property
    def on_bookies(self) -> bool:
        """Whether the ledger has a record of its own, and entries on bookies."""
        return self.offload is None or self.offload.on_bookies


@dataclass(frozen=True, slots=True)
class PageName:
    """A reference from a topic's record to a page of its ledger list.

    Ledgers in the page with ids below `first_ledger` were trimmed, and are ignored.
    """

    name: NonEmpty[str]
    first_ledger: LedgerId


@dataclass(frozen=True, slots=True)
class LedgerPage:
    """A part of a topic's long ledger list that is stored in its own metadata node.

    `ledgers` omits any ledgers that were trimmed after the node was written.
    """

    name: str
    ledgers: tuple[LedgerInfo, ...]

    @property
    def named(self) -> PageName:
        return PageName(self.name, self.ledgers[0].ledger_id)


@dataclass(frozen=True, slots=True)
class Cut:
    """A topic's ledger list, split into pages (separate metadata nodes) and a remainder.

    `rest` holds the ledgers that stay in the topic's record. `new` maps the name of each unwritten
    page to its encoded value.
    """

    pages: tuple[LedgerPage, ...]
    new: Mapping[str, bytes]
    rest: tuple[LedgerInfo, ...]


def cut(
    ledgers: tuple[LedgerInfo, ...],
    former: Sequence[LedgerPage],
    version: int,
    digest: bytes,
    page_ledgers: int,
) -> Cut:
    """Split a topic's ledger list into pages and a remainder that stays in the topic's record.

    `former` holds the existing pages, which are reused where possible. `page_ledgers` is the number
    of ledgers in a new page. `version` and `digest` identify the record that is being replaced, and
    determine the names of new pages.
    """
    pages: list[LedgerPage] = []
    new: dict[str, bytes] = {}

    def add(some: tuple[LedgerInfo, ...]) -> None:
        value = encode_page(some)
        name = f"{version}-{blake2b(value, digest_size=NAME_BYTES, key=digest).hexdigest()}"
        new[name] = value
        pages.append(LedgerPage(name, some))

    start = 0
    for page in former:
        last = page.ledgers[-1].ledger_id
        end = bisect_right(ledgers, last, start, key=lambda info: info.ledger_id)
        some = ledgers[start:end]
        if some and some == page.ledgers[-len(some) :]:
            pages.append(LedgerPage(page.name, some))
        elif some:
            add(some)
        start = end
    while len(ledgers) - start >= 2 * page_ledgers:
        add(ledgers[start : start + page_ledgers])
        start += page_ledgers
    return Cut(tuple(pages), new, ledgers[start:])


def is_obsolete(name: str, version: int) -> bool:
    """Return whether an unused page (a node with part of a topic's ledger list) can be deleted.

    A page that looks unused may belong to an update of the topic's record that is still in
    progress. The page's name begins with the record version that this update expects. `version` is
    a record version that has already been replaced, so updates that expect it, or an older one, can
    no longer succeed.
    """
    written_for = name.partition("-")[0]
    return written_for.isdecimal() and int(written_for) <= version


_OFFLOAD: Final = form_of(Array[Offload])


def _info_to_array(info: LedgerInfo) -> list[Json]:
    items: list[Json] = [
        info.ledger_id,
        info.entries,
        info.size_bytes,
        info.first_ordinal,
        info.closed_ms,
        info.last_append_ms,
    ]
    if info.offload is not None:
        items.append(_OFFLOAD.written(info.offload))
    return items


def _info_from_array(items: Any) -> LedgerInfo:
    offload = None
    if isinstance(items, list) and len(items) == 7 and isinstance(items[6], list):
        items, offload = items[:6], _OFFLOAD.read(items[6])
    if not isinstance(items, list) or len(items) < 6 or {*map(type, items)} != {int}:
        raise InvalidFrame(
            f"malformed ledger in a stored topic record: expected 6 integers, got {items!r:.100}"
        )
    return LedgerInfo(*items[:6], offload=offload)


type StoredLedger = Annotated[LedgerInfo, Converted(Any, _info_to_array, _info_from_array)]
"""A ledger as an array, which saves space in topics with thousands of ledgers.

A seventh item is its offload if that item is an array. Further numbers are ignored.
"""


@dataclass(frozen=True, slots=True)
class _StoredPage:
    ledgers: tuple[StoredLedger, ...]


_PAGE: Final = RecordCodec("page of ledgers", _StoredPage, OFFLOAD_FORMAT_VERSION)


def encode_page(ledgers: Iterable[LedgerInfo]) -> bytes:
    page = _StoredPage(tuple(ledgers))
    has_offloads = any(info.offload for info in page.ledgers)
    return _PAGE.encode(page, OFFLOAD_FORMAT_VERSION if has_offloads else FORMAT_VERSION)


def decode_page(value: bytes) -> tuple[LedgerInfo, ...]:
    """Decode a stored page. Raises InvalidFrame, and NotSupported if its format is newer."""
    return _PAGE.decode(value).ledgers


class LedgerPages:
    """Reads, writes and deletes pages: the metadata nodes that hold the oldest parts of a topic's
    long ledger list.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self, topic: str, names: Sequence[PageName]) -> tuple[LedgerPage, ...]:
        """Read the named pages of a topic's ledger list.

        Raises NotFound if a page was deleted. In that case the topic's record has changed and no
        longer refers to the page.
        """
        pages: list[LedgerPage] = []
        for some in batched(names, AT_ONCE, strict=False):
            pages += await asyncio.gather(*(self._read(topic, page) for page in some))
        return tuple(pages)

    async def _read(self, topic: str, named: PageName) -> LedgerPage:
        value = (await self._store.get(paths.ledger_page(topic, named.name))).value
        ledgers = tuple(info for info in decode_page(value) if info.ledger_id >= named.first_ledger)
        if not ledgers or ledgers[0].ledger_id != named.first_ledger:
            raise InvalidFrame(
                f"inconsistent ledger list of topic {topic}: ledger {named.first_ledger} is missing"
                f" from page {named.name} of the list"
            )
        return LedgerPage(named.name, ledgers)

    async def names(self, topic: str) -> list[str]:
        """Return the names of all existing pages of a topic, including unreferenced ones."""
        return await child_names(self._store, paths.ledger_pages_of(topic))

    async def write(self, topic: str, new: Mapping[str, bytes]) -> None:
        """Write new pages. A page that already exists has the same content, and is skipped."""

        async def one(name: str) -> None:
            with contextlib.suppress(AlreadyExists):
                await create_settled(self._store, paths.ledger_page(topic, name), new[name])

        names = [*new]
        for some in batched(names, AT_ONCE, strict=False):
            await asyncio.gather(*map(one, some))

    async def delete(self, topic: str, names: Sequence[str]) -> None:
        """Delete the named pages, ignoring missing ones."""

        async def one(name: str) -> None:
            with contextlib.suppress(NotFound):
                await delete_settled(self._store, paths.ledger_page(topic, name))

        for some in batched(names, AT_ONCE, strict=False):
            await asyncio.gather(*map(one, some))

    async def forget(self, topic: str) -> None:
        """Delete the remaining pages of a deleted topic, unless the topic has been recreated."""
        folder = paths.ledger_pages_of(topic)
        try:
            left = await self._store.children(folder)
        except NotFound:
            return
        try:
            await self._store.get(paths.topic(topic))
        except NotFound:
            await self.delete(topic, left)
            with contextlib.suppress(NotFound, NotEmpty):
                await delete_settled(self._store, folder)
