"""Reads what features have stored in topics that no broker has loaded.

The state ledger is read without fencing, so no broker becomes the topic's owner. After an owner's
crash, the result may include a last change that was not confirmed, and that the next owner drops.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from itertools import batched
from typing import Any, Final, NamedTuple, cast

from cachetools import LRUCache

from broker.cluster.ownership.ownership import Ownership
from broker.service.monitoring.inventory import InventoryTopic, TopicInventory
from broker.topic.state.record_format import RecordFormat
from broker.topic.state.record_table import RecordTable
from ledger.driver import LedgerStore
from ledger.state_log import StateLog
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import yield_to_loop
from metadata.topics import TopicRecord, TopicRepository

READS_AT_ONCE: Final = 16
READ_TIMEOUT_S: Final = 3.0
"""How long one call reads. What it has read is cached, so the next call gets further."""
MAX_CACHED_BYTES: Final = 64 << 20
"""The size of the records whose summaries are cached. The least recently used ones go first."""
ENTRY_BYTES: Final = 256
"""What a summary counts for apart from its records."""
RECORDS_PER_TURN: Final = 1_000

type Summarize[Summary] = Callable[[TopicRecord, Sequence[Any]], Summary]
"""Takes a topic's record, and its state records of one format, oldest first."""

_log = logging.getLogger(__name__)


class Summaries[Summary](NamedTuple):
    """A summary for each topic, and the names of the topics that could not be read."""

    by_topic: dict[str, Summary]
    unread: list[str]

    @property
    def problem(self) -> str:
        """Why the summaries are incomplete, or "". It names no topic, since any tenant sees it."""
        return "it has not read some unloaded topics yet" if self.unread else ""


class _Cached(NamedTuple):
    listed: InventoryTopic
    summary: object
    size_bytes: int


class StoredStates:
    """Summarizes the state of those unloaded topics that this broker's inventory has."""

    def __init__(
        self,
        inventory: TopicInventory,
        ownership: Ownership,
        topics: TopicRepository,
        ledgers: LedgerStore,
        records: RecordTable,
    ) -> None:
        self._inventory = inventory
        self._ownership = ownership
        self._topics = topics
        self._ledgers = ledgers
        self._records = records
        self._slots = asyncio.Semaphore(READS_AT_ONCE)
        # A summary that exceeds the limit is kept too, as the only one.
        self._cache = LRUCache[tuple[str, object], _Cached](
            MAX_CACHED_BYTES, lambda cached: min(cached.size_bytes, MAX_CACHED_BYTES)
        )

    async def unloaded(self) -> list[InventoryTopic]:
        """Return this broker's share of the topics that had an owner, and are not loaded now."""
        await self._inventory.settle()
        return [
            one
            for one in self._inventory.topics()
            if one.owner and (one.unloaded or not self._ownership.registration_of(one.owner))
        ]

    async def summaries[Summary](
        self, topics: Iterable[InventoryTopic], records: RecordFormat, summarize: Summarize[Summary]
    ) -> Summaries[Summary]:
        """Summarize topics that `unloaded` has returned. A summary is shared; do not change it.

        It is cached by `summarize`, which must be the same object in each call, until the topic
        is loaded again.
        """
        found, missing = dict[str, Summary](), list[InventoryTopic]()
        for one in topics:
            cached = self._cache.get((one.name, summarize))
            if cached is not None and cached.listed == one:
                found[one.name] = cast(Summary, cached.summary)
            else:
                missing.append(one)

        async def read(topic: InventoryTopic) -> None:
            try:
                async with self._slots:
                    found[topic.name] = await self._read(topic, records, summarize)
            except MagnetarError as error:
                _log.info("%s: its stored state could not be read: %r", topic.name, error)

        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await asyncio.gather(*map(read, missing))
        except TimeoutError:
            _log.info("the stored state of some topics was not read within %g s", READ_TIMEOUT_S)
        return Summaries(found, [one.name for one in missing if one.name not in found])

    async def _read[Summary](
        self, topic: InventoryTopic, records: RecordFormat, summarize: Summarize[Summary]
    ) -> Summary:
        record, _ = await self._topics.get(topic.name)
        decoded, size_bytes = await self._decode(record, records)
        summary = summarize(record, decoded)
        self._cache[topic.name, summarize] = _Cached(topic, summary, ENTRY_BYTES + size_bytes)
        return summary

    async def current_records(self, topic: str, records: RecordFormat) -> list[object]:
        """Read the state of any topic, loaded or not, without the cache. Raises NotFound."""
        async with self._slots:
            record, _ = await self._topics.get(topic)
            return (await self._decode(record, records))[0]

    async def _decode(self, record: TopicRecord, records: RecordFormat) -> tuple[list[object], int]:
        stored = await StateLog.preview(record.state_ledgers, self._ledgers)
        own = [one for one in stored if one[1:] and one[1] in records.readers]
        decoded: list[object] = []
        for some in batched(own, RECORDS_PER_TURN, strict=False):
            decoded += map(self._records.decode, some)
            await yield_to_loop()
        return decoded, sum(map(len, own))
