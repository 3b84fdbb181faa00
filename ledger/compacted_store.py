"""Creates, reads and deletes the ledgers of a topic's compacted messages (C1)."""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore, ReadHandle
from ledger.quorum import Quorums
from ledger.run_writer import SequentialWriter
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound
from magnetar.ids import EntryId, LedgerId
from metadata.compaction import Compaction
from metadata.topics import TopicRecord

Update = Callable[[Callable[[TopicRecord], TopicRecord]], Awaitable[TopicRecord]]


class CompactedStore:
    """The compacted run of one topic. Methods that write raise LedgerFenced."""

    def __init__(
        self,
        owned: OwnedTopic,
        ledgers: LedgerStore,
        quorums: Callable[[], Quorums],
        update: Update,
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._quorums = quorums
        self._update = update
        self._reader: ReadHandle | None = None

    async def change(self, change: Callable[[Compaction], Compaction]) -> None:
        """Change the topic's record, and delete the ledgers that it then no longer lists."""

        def changed(record: TopicRecord) -> TopicRecord:
            new = change(record.compaction)
            gone = [one for one in record.compaction.ledgers if one not in new.ledgers]
            return with_doomed(replace(record, compaction=new), gone)

        await self._update(changed)
        await delete_doomed(self._owned, self._ledgers)

    async def begin(self, listed: Callable[[Compaction, LedgerId], Compaction]) -> SequentialWriter:
        """Create a ledger, and list it as unfinished. Raises NotEnoughBookies or ConnectionLoss."""
        writer = SequentialWriter(await self._ledgers.create(self._quorums()))
        await writer.register(
            lambda: self.change(lambda now: listed(now, writer.ledger_id)),
            self._owned,
            self._ledgers,
        )
        return writer

    async def read(self, ledger_id: LedgerId, block: int) -> bytes:
        """Read one entry of a finished run. Raises LedgerError or MetadataError."""
        reader = self._reader
        if reader is None or reader.ledger_id != ledger_id:
            reader = self._reader = await self._ledgers.open(ledger_id)
        entries = await reader.read(EntryId(block), 1, 1)
        if not entries:
            raise EntryNotFound(f"entry {block} of ledger {ledger_id} does not exist")
        return entries[0].body
