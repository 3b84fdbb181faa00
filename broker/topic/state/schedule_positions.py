"""The part of a topic's state for delayed messages: delivery progress and deduplication."""

from broker.settings import BrokerLimits
from broker.topic.state.deduplication import Deduplication
from broker.topic.state.state_records import (
    ScheduleProgress,
    ScheduleSourcesAdvanced,
    SourceProgress,
    StateRecord,
    in_parts,
)
from ledger.position import BEFORE_FIRST, Position
from magnetar.entry import ScheduleMark
from magnetar.ids import EntryId, LedgerId


class SchedulePositions:
    """The checkpointed state of a topic's schedule of delayed messages.

    `sources` (the deduplication state) and `next_sequence` reflect all schedule records up to and
    including `position`.
    """

    def __init__(self, limits: BrokerLimits) -> None:
        self.sources = Deduplication(limits.remembered_batches, limits.automatic_sources)
        self.position = BEFORE_FIRST
        self.next_sequence = 0
        self.restored_mark = ScheduleMark(-1, -1)
        """The sort key up to which delayed messages were delivered, as of the restored
        checkpoint.
        """
        self.durable_position = BEFORE_FIRST
        """The position of the last schedule record reflected in a durable checkpoint.

        Recovery rebuilds the deduplication state from the checkpoint and the records after this
        position.
        """

    def restore(self, record: ScheduleProgress | ScheduleSourcesAdvanced) -> None:
        """Restore the schedule's progress or deduplication state from a state ledger record."""
        match record:
            case ScheduleSourcesAdvanced():
                for progress in record.sources:
                    self.sources.restore(progress)
            case ScheduleProgress():
                self.position = self.durable_position = Position(
                    LedgerId(record.ledger_id), EntryId(record.entry_id)
                )
                self.next_sequence = record.next_sequence
                self.restored_mark = ScheduleMark(record.fired_due_ms, record.fired_sequence)

    def has_checkpointed(self, producer_name: str, position: Position) -> bool:
        """Return whether the restored state of a producer already reflects this record.

        Replaying it would bring back the sequence ids from before the producer numbered anew.
        """
        return position <= self.durable_position and self.sources.get(producer_name) is not None

    def changes(self, fired: ScheduleMark) -> list[StateRecord]:
        """Return the state records to write before the next checkpoint.

        The list is empty if the schedule was never used.
        """
        return self._records(self.sources.take_changes(), fired)

    def snapshot(self, fired: ScheduleMark) -> list[StateRecord]:
        """Return the whole state as records."""
        return self._records(self.sources.snapshot(), fired)

    def _records(self, sources: list[SourceProgress], fired: ScheduleMark) -> list[StateRecord]:
        if not self.next_sequence:
            return []
        records: list[StateRecord] = [ScheduleSourcesAdvanced(part) for part in in_parts(sources)]
        records.append(
            ScheduleProgress(
                self.position.ledger_id,
                self.position.entry_id,
                self.next_sequence,
                fired.due_ms,
                fired.sequence,
            )
        )
        return records

    def checkpointed(self, position: Position) -> None:
        """Record that the changes up to this position are durable."""
        self.durable_position = max(self.durable_position, position)
