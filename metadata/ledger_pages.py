"""The oldest ledgers of a topic that has very many, in nodes of their own.

A record is one node, and ZooKeeper takes a megabyte. So a long list is cut: the record keeps the
newest ledgers and names the pages that hold the others. Only `metadata.topics` knows of this.

A page is never changed. It is written for one change of the record, and its name begins with the
version that this change replaces. The order is

    list the pages that are there
    write the new ones
    put the record                  this alone decides
    delete what was listed, is not named by the record, and was written for this change or an
    earlier one

No such change can succeed any more, so nobody will ever name these pages: the topic has trimmed
them, or a crash or a lost race left them. They are listed first because a topic that is deleted and
made again counts its versions from 0.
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
"""Number of ledgers in a page. A record has fewer than twice as many, which take 72 KB at most."""
NAME_BYTES: Final = 8
AT_ONCE: Final = 16
"""Number of pages that are read, written or deleted at the same time."""


@dataclass(frozen=True, slots=True)
class LedgerInfo:
    """One ledger of the chain. `entries` is -1 while unknown (open or not recovered yet)."""

    ledger_id: LedgerId
    entries: int = -1
    size_bytes: int = 0
    first_ordinal: int = 0
    closed_ms: int = 0
    last_append_ms: int = 0


@dataclass(frozen=True, slots=True)
class PageName:
    """A page in the topic's record. Its ledgers before `first_ledger` were trimmed."""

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
    """A topic's ledgers: those in pages, of which `new` must be written, and the rest in the
    record."""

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
    """Keep the existing pages as far as they are still correct. No page is added when
    `page_ledgers` is None. `version` and `digest` belong to the record that is being changed."""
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
    """Whether a page that the record does not name was written for a change that can no longer
    succeed, because this version is replaced."""
    written_for = name.partition("-")[0]
    return written_for.isdecimal() and int(written_for) <= version


def encode_page(ledgers: Iterable[LedgerInfo]) -> bytes:
    """The stored form."""
    return encode_record({"ledgers": [encode_info(info) for info in ledgers]})


def decode_page(value: bytes) -> tuple[LedgerInfo, ...]:
    """Raises InvalidFrame for a malformed page, NotSupported for a newer format."""
    return tuple(map(decode_info, RecordReader("page of ledgers", value).items("ledgers")))


def encode_info(info: LedgerInfo) -> Json:
    """An array, because a topic may have thousands of ledgers."""
    return [
        info.ledger_id,
        info.entries,
        info.size_bytes,
        info.first_ordinal,
        info.closed_ms,
        info.last_append_ms,
    ]


def decode_info(part: Any) -> LedgerInfo:
    """Raises InvalidFrame."""
    if not isinstance(part, list) or len(part) < 6 or not all(type(n) is int for n in part):
        raise InvalidFrame("a ledger of the stored topic is malformed")
    return LedgerInfo(LedgerId(part[0]), *part[1:6])


class LedgerPages:
    """The nodes of pages, by the topic's full name."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self, topic: str, names: Sequence[PageName]) -> tuple[LedgerPage, ...]:
        """Read a page. Raises NotFound when it is deleted, which happens after the record stopped
        naming it."""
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
                f"page {named.name} of {topic} lacks ledger {named.first_ledger}, which the topic's"
                " record says it has"
            )
        return LedgerPage(named.name, ledgers)

    async def names(self, topic: str) -> list[str]:
        """All existing pages, whether the record names them or not."""
        return await child_names(self._store, paths.ledger_pages_of(topic))

    async def write(self, topic: str, new: Mapping[str, bytes]) -> None:
        """Write a page. An existing one has the same ledgers."""

        async def one(name: str) -> None:
            with contextlib.suppress(AlreadyExists):
                await create_settled(self._store, paths.ledger_page(topic, name), new[name])

        names = [*new]
        for start in range(0, len(names), AT_ONCE):
            await asyncio.gather(*map(one, names[start : start + AT_ONCE]))

    async def delete(self, topic: str, names: Sequence[str]) -> None:
        """Delete a page; it may be absent already."""

        async def one(name: str) -> None:
            with contextlib.suppress(NotFound):
                await delete_settled(self._store, paths.ledger_page(topic, name))

        for start in range(0, len(names), AT_ONCE):
            await asyncio.gather(*map(one, names[start : start + AT_ONCE]))

    async def forget(self, topic: str) -> None:
        """Delete the remaining pages of a deleted topic, unless a topic of the same name was
        created again."""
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
