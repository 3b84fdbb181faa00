"""Finds the topics that may have dead letters of a deleted topic.

The list of a topic's dead-letter topics is deleted with it. So they are recognized by their name,
by another topic that names them, or by the producer of their oldest message.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from broker.service.broker import Broker
from broker.topic.forwarding.forward_queue import is_forwarding
from magnetar.concurrency.together import for_each
from magnetar.dead_letter import DEAD_SUFFIX
from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import InvalidFrame, LedgerError, LedgerNotFound
from magnetar.ids import EntryId
from magnetar.topic import TopicName
from metadata.topics import LedgerInfo, TopicRecord

READS_AT_ONCE: Final = 16


class _Stored(NamedTuple):
    """A topic or partition that may have messages, and the ledger from which one is read."""

    name: TopicName
    sample: LedgerInfo | None
    has_copied_messages: bool


class DeadLetterSearch:
    """One search. Pass every topic's record to `add`, and then call `names`."""

    def __init__(self, broker: Broker, source: TopicName | None) -> None:
        self._broker = broker
        self._source = source
        self._named: set[str] = set()
        self._stored: list[_Stored] = []

    def add(self, record: TopicRecord) -> None:
        self._named.update(record.dead_letter_topics)
        filled = [one for one in record.ledgers if one.entries]
        # An open ledger may be empty, and an object is slow to read.
        sample = min(filled, key=lambda one: (one.entries < 0, not one.on_bookies), default=None)
        has_copied = bool(record.compaction.ledgers or record.retained.ledgers)
        if sample is not None or has_copied:
            self._stored.append(_Stored(TopicName.parse(record.name).base, sample, has_copied))

    async def names(self) -> Collection[str]:
        found: set[str] = set()

        async def check(topic: _Stored) -> None:
            if topic.name != self._source and await self._may_have_letters(topic):
                found.add(topic.name.full)

        await for_each(check, self._stored, READS_AT_ONCE)
        return found

    async def _may_have_letters(self, topic: _Stored) -> bool:
        name = topic.name
        try:
            producer = await self._first_producer(topic.sample) if topic.sample else None
        except LedgerNotFound:
            producer = ""  # retention has just deleted it
        except LedgerError, InvalidFrame:
            return True  # what cannot be read may be a dead letter
        if producer is None and not topic.has_copied_messages:
            return False
        if producer and is_forwarding(producer):
            return not self._belongs_to_another(name, producer.split()[1])
        return name.local.endswith(DEAD_SUFFIX) or name.full in self._named

    def _belongs_to_another(self, name: TopicName, origin: str) -> bool:
        """Return whether this is the default dead-letter topic of a topic that nobody asked for."""
        if self._source is None or "://" not in origin:
            return False
        base = TopicName.parse(origin).base
        is_default = name.full.startswith(f"{base.full}-") and name.full.endswith(DEAD_SUFFIX)
        return is_default and not name.full.startswith(f"{self._source.full}-")

    async def _first_producer(self, info: LedgerInfo) -> str | None:
        """Return the producer of the ledger's first entry, or None if the ledger is empty."""
        offloading = self._broker.parts.offloading
        if info.on_bookies or info.offload is None or offloading is None:
            ledger = await self._broker.ledgers.preview(info.ledger_id)
            if ledger.last_entry < 0:
                return None
            body = (await ledger.read(EntryId(0), 1, 1))[0].body
        else:
            stored = await offloading.store.object(info.ledger_id, info.offload.name)
            index = await stored.read_index(info.offload.size_bytes)
            body = (await stored.read_block(index.blocks[0])).entries()[0]
        return parse_header(parse_prefix(body)[1]).producer_name
