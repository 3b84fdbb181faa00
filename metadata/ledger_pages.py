"""Stores the oldest ledgers of a topic with very many ledgers in separate nodes, called pages.

A topic's record is one node, which ZooKeeper limits to a megabyte. So the record keeps the newest
ledgers and names the pages that hold the others. Only `metadata.topics` uses this module.

A page is never changed. It is written for one change of the record, and its name begins with the
version that this change replaces. A change has four steps:

1. List the existing pages.
2. Write the new pages.
3. Write the record. This step commits the change.
4. Delete each listed page that the record does not name and that was written for this change or an
   earlier one.

Those changes can no longer succeed, so no record will ever name the deleted pages. They were
trimmed, or left behind by a crash or a lost race. Listing comes first because the versions of a
recreated topic start at 0 again.
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotEmpty, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore, child_names

PAGE_LEDGERS: Final = 500
"""Number of ledgers in a page. A record holds fewer than twice as many, at most 72 KB."""
NAME_BYTES: Final = 8
AT_ONCE: Final = 16
"""Number of pages that are read, written or deleted at the same time."""


@dataclass(frozen=True, slots=True)
class LedgerInfo:
    """One ledger of a topic's log. `entries` is -1 until the ledger is closed or recovered."""

    ledger_id: LedgerId
    entries: int = -1
    size_bytes: int = 0
    first_ordinal: int = 0
    closed_ms: int = 0
    last_append_ms: int = 0


@dataclass(frozen=True, slots=True)
class PageName:
    """A reference from a topic's record to a page. Ledgers before `first_ledger` were trimmed."""

    name: str
    first_ledger: LedgerId


@dataclass(frozen=True, slots=True)
class LedgerPage:
    """A page that was read or written, with the ledgers that the topic still has."""

    name: str
    ledgers: tuple[LedgerInfo, ...]

    @property
    def named(self) -> PageName:
        return PageName(self.name, self.ledgers[0].ledger_id)


@dataclass(frozen=True, slots=True)
class Cut:
    """A topic's ledgers, split between `pages` and the `rest` that stays in the record.

    `new` has the encoded pages that must still be written, by name.
    """

    pages: tuple[LedgerPage, ...]
    new: Mapping[str, bytes]
    rest: tuple[LedgerInfo, ...]


def cut(
    ledgers: tuple[LedgerInfo, ...],
    former: Sequence[LedgerPage],
    version: int,
    digest: bytes,
    page_ledgers: int | None,
) -> Cut:
    """Split a topic's ledgers into pages and a remainder, reusing `former` pages where possible.

    The remainder is not paged if `page_ledgers` is None. `version` and `digest` identify the record
    that is being changed.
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
    while page_ledgers is not None and len(ledgers) - start >= 2 * page_ledgers:
        add(ledgers[start : start + page_ledgers])
        start += page_ledgers
    return Cut(tuple(pages), new, ledgers[start:])


def is_obsolete(name: str, version: int) -> bool:
    """Return whether an unreferenced page can be deleted now that `version` has been replaced.

    That is so if the page was written for a change of this or an earlier version.
    """
    written_for = name.partition("-")[0]
    return written_for.isdecimal() and int(written_for) <= version


def encode_page(ledgers: Iterable[LedgerInfo]) -> bytes:
    return encode_record({"ledgers": [encode_info(info) for info in ledgers]})


def decode_page(value: bytes) -> tuple[LedgerInfo, ...]:
    """Decode a stored page.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    return tuple(map(decode_info, RecordReader("page of ledgers", value).items("ledgers")))


def encode_info(info: LedgerInfo) -> Json:
    """Encode a ledger as an array, which saves space in topics with thousands of ledgers."""
    return [
        info.ledger_id,
        info.entries,
        info.size_bytes,
        info.first_ordinal,
        info.closed_ms,
        info.last_append_ms,
    ]


def decode_info(part: Any) -> LedgerInfo:
    """Decode a ledger from its array. Raises InvalidFrame if it is malformed."""
    if not isinstance(part, list) or len(part) < 6 or not all(type(n) is int for n in part):
        raise InvalidFrame("malformed ledger in a stored topic record")
    return LedgerInfo(LedgerId(part[0]), *part[1:6])


class LedgerPages:
    """Reads, writes and deletes the pages of topics, by full topic name."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self, topic: str, names: Sequence[PageName]) -> tuple[LedgerPage, ...]:
        """Read the named pages.

        Raises NotFound if one was deleted, which happens only after the topic's record has stopped
        naming it.
        """
        pages: list[LedgerPage] = []
        for start in range(0, len(names), AT_ONCE):
            some = names[start : start + AT_ONCE]
            pages += await asyncio.gather(*(self._read(topic, one) for one in some))
        return tuple(pages)

    async def _read(self, topic: str, named: PageName) -> LedgerPage:
        value = (await self._store.get(paths.ledger_page(topic, named.name))).value
        ledgers = tuple(info for info in decode_page(value) if info.ledger_id >= named.first_ledger)
        if not ledgers or ledgers[0].ledger_id != named.first_ledger:
            raise InvalidFrame(
                f"page {named.name} of {topic} lacks ledger {named.first_ledger}, although the"
                " topic's record lists it there"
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
        for start in range(0, len(names), AT_ONCE):
            await asyncio.gather(*map(one, names[start : start + AT_ONCE]))

    async def delete(self, topic: str, names: Sequence[str]) -> None:
        """Delete the named pages, ignoring missing ones."""

        async def one(name: str) -> None:
            with contextlib.suppress(NotFound):
                await delete_settled(self._store, paths.ledger_page(topic, name))

        for start in range(0, len(names), AT_ONCE):
            await asyncio.gather(*map(one, names[start : start + AT_ONCE]))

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
