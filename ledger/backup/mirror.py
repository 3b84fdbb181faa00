"""A copy of the metadata nodes that a backup contains."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidArgument, InvalidFrame, NotFound
from magnetar.runtime.clock import yield_to_loop
from metadata import paths
from metadata.ledger_pages import decode_page
from metadata.store import MetadataStore, child_names
from metadata.topics import TopicRecord, decode_topic

AT_ONCE: Final = 64


class Mirror:
    """Holds the nodes as they were last read. Reading raises MetadataError or InvalidFrame."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self.nodes: dict[str, bytes] = {}
        self.topics: dict[str, TopicRecord] = {}
        """The records of plain topics and partitions by path, without the ledgers in pages."""

    async def read_all(self) -> None:
        found = [f"/{name}" for name in await self._store.children("/")]

        async def visit(path: str) -> None:
            await self._read(path)
            if not paths.is_leaf(path):
                found.extend([f"{path}/{name}" for name in await child_names(self._store, path)])

        while level := [path for path in found if paths.is_backed_up(path)]:
            found.clear()
            await for_each(visit, level, AT_ONCE)

    async def read(self, changed: Iterable[str]) -> None:
        """Read these nodes again."""
        await for_each(self._read, changed, AT_ONCE)

    async def _read(self, path: str) -> None:
        await yield_to_loop()  # a standalone's store responds without waiting
        try:
            value = (await self._store.get(path)).value
        except NotFound:
            self.nodes.pop(path, None)
            self.topics.pop(path, None)
            return
        self.nodes[path] = value
        self.topics.pop(path, None)
        if (record := topic_at(path, value)) is not None:
            self.topics[path] = record


def topic_at(path: str, value: bytes) -> TopicRecord | None:
    """Decode the node if it is the record of a plain topic or a partition."""
    if path.startswith(f"{paths.TOPICS}/") and paths.is_leaf(path):
        try:
            return decode_topic(value)
        except InvalidFrame as error:
            raise InvalidFrame(f"cannot read {path}: {error}") from None
        except InvalidArgument:  # partitioned
            pass
    return None


def with_pages(record: TopicRecord, nodes: Mapping[str, bytes]) -> TopicRecord:
    """Return the record with its complete ledger list. Raises InvalidFrame."""
    if not record.pages:
        return record
    with suppress(KeyError):
        paged = [
            info
            for page in record.pages
            for info in decode_page(nodes[paths.ledger_page(record.name, page.name)])
            if info.ledger_id >= page.first_ledger
        ]
        return replace(record, ledgers=(*paged, *record.ledgers), pages=())
    raise InvalidFrame(f"part of the ledger list of {record.name} is missing from the metadata")


def topics_in(nodes: Mapping[str, bytes]) -> Iterator[TopicRecord]:
    """Yield the complete record of each plain topic and partition. Raises InvalidFrame."""
    for path, value in nodes.items():
        if (record := topic_at(path, value)) is not None:
            yield with_pages(record, nodes)
