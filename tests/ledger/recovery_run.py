"""Drives the recovery state machine, and collects its effects."""

from collections.abc import Sequence

from ledger.recovery import LedgerRecovery, RecoveryState
from ledger.wire import ReadLacReply, ReadReply, Status
from ledger.writer import SendAdd, WriteMetadata
from magnetar.ids import EntryId
from metadata.ledgers import LedgerMetadata
from tests.ledger.cores import candidates, metadata, placement, stored

OK_LAC = ReadLacReply(Status.OK, EntryId(-1), EntryId(-1))
NO_ENTRY = ReadReply(Status.NO_ENTRY)


class RecoveryRun:
    """A recovery with its effects collected."""

    def __init__(
        self, found: LedgerMetadata | None = None, version: int = 3, spare: Sequence[str] = ()
    ) -> None:
        found = found or metadata("a", "b", "c")
        self.core = LedgerRecovery(found, version, placement(), candidates(*spare))
        self.effects: list[object] = []
        self.take(self.core.begin())

    def take(self, effects: Sequence[object]) -> None:
        self.effects += effects

    def new(self, kind: type) -> list[object]:
        found = [effect for effect in self.effects if isinstance(effect, kind)]
        self.effects = [effect for effect in self.effects if not isinstance(effect, kind)]
        return found

    def write(self) -> WriteMetadata:
        (write,) = self.new(WriteMetadata)
        assert isinstance(write, WriteMetadata)
        return write

    def win(self) -> LedgerMetadata:
        write = self.write()
        self.take(self.core.metadata_written(write.metadata, write.version + 1))
        return write.metadata

    def fenced(self, *replies: ReadLacReply) -> None:
        """Mark the ledger as in recovery, then deliver these fence replies from slots 0, 1, ..."""
        self.win()
        for slot, reply in enumerate(replies):
            self.take(self.core.lac_reply(slot, reply))

    def read(self, entry: int, *replies: ReadReply) -> None:
        for reply in replies:
            self.take(self.core.read_reply(entry, reply))

    def acked(self, *slots: int) -> None:
        for send in self.new(SendAdd):
            assert isinstance(send, SendAdd)
            for target in send.targets:
                if target.slot in slots:
                    self.take(
                        self.core.add_reply(
                            target.slot, target.generation, send.request.entry_id, Status.OK
                        )
                    )

    def aborted(self) -> bool:
        return self.core.state is RecoveryState.ABORTED


def found(*entries: int) -> ReadReply:
    return ReadReply(Status.OK, tuple(stored(entry) for entry in entries))
