"""Creates, reads and deletes the ledgers of a topic's retained MQTT messages (T8)."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from ledger.compacted_store import Update
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore, ReadHandle
from ledger.quorum import Quorums
from ledger.run_writer import SequentialWriter
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound
from magnetar.ids import EntryId, LedgerId
from metadata.retained import RetainedLedgers
from metadata.topics import TopicRecord

READ_BYTES: Final = 1 << 20


class RetainedStore:
    """The runs of one topic's retained messages. Methods that write raise LedgerFenced."""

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
        self._readers: dict[LedgerId, ReadHandle] = {}

    async def change(self, change: Callable[[RetainedLedgers], RetainedLedgers]) -> None:
        """Change the topic's record, and mark the ledgers that it no longer lists for deletion."""

        def changed(record: TopicRecord) -> TopicRecord:
            new = change(record.retained)
            gone = [one for one in record.retained.ledgers if one not in new.ledgers]
            return with_doomed(replace(record, retained=new), gone)

        await self._update(changed)

    async def delete_removed(self) -> None:
        """Delete the ledgers that `change` has marked. The topic's maintenance retries this."""
        listed = self._owned.record.retained.ledgers
        self._readers = {key: one for key, one in self._readers.items() if key in listed}
        await delete_doomed(self._owned, self._ledgers)

    async def begin(self) -> SequentialWriter:
        """Create a ledger, and list it as unfinished. Raises NotEnoughBookies or ConnectionLoss."""
        writer = SequentialWriter(await self._ledgers.create(self._quorums()))

        def listed(now: RetainedLedgers) -> RetainedLedgers:
            return replace(now, unfinished=(*now.unfinished, writer.ledger_id))

        await writer.register(lambda: self.change(listed), self._owned, self._ledgers)
        return writer

    async def read(self, ledger_id: LedgerId, first: int, end: int) -> list[bytes]:
        """Read all entries from `first` to before `end`. Raises LedgerError or MetadataError."""
        if (reader := self._readers.get(ledger_id)) is None:
            reader = self._readers[ledger_id] = await self._ledgers.open(ledger_id)
        found: list[bytes] = []
        while (at := first + len(found)) < end:
            if not (entries := await reader.read(EntryId(at), end - at, READ_BYTES)):
                raise EntryNotFound(f"entry {at} of ledger {ledger_id} does not exist")
            found += [one.body for one in entries]
        return found
