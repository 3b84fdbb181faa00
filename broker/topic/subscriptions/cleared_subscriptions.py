"""Acknowledges cleared delayed messages for their subscriptions when they enter the log."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from broker.api.half_messages import TRANSACTION, TYPE
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.skip_history import Cause
from broker.topic.state.state_records import DelayedCleared, StateRecord
from broker.topic.subscriptions.cleared import Cleared
from broker.topic.subscriptions.subscription import Subscription
from ledger.position import Position
from magnetar.entry import EntryView, SchedulePlace, parse_prefix


def fired_places(body: bytes) -> list[SchedulePlace | None]:
    """Return the ids of an entry's messages, if they came from this topic's schedule.

    A committed half message has None, because clearing a backlog does not drop it.
    """
    prefix, batch = parse_prefix(body)
    if prefix.mark is None:
        return []
    view = EntryView(batch, verify=False)
    return [
        None if view.properties(index).get(TYPE) == TRANSACTION else view.origin(index).scheduled
        for index in range(view.count)
    ]


class ClearedSubscriptions:
    """The subscriptions of a topic that have cleared messages which still wait."""

    __slots__ = ("_names", "_subscriptions")

    def __init__(self, subscriptions: Mapping[str, Subscription]) -> None:
        self._subscriptions = subscriptions
        self._names: dict[str, None] = {}

    def _current(self) -> Iterator[tuple[Subscription, Cleared]]:
        for name in [*self._names]:
            subscription = self._subscriptions.get(name)
            if subscription is None or subscription.cleared is None:
                del self._names[name]
            elif not subscription.is_deletion_appended:
                yield subscription, subscription.cleared

    def apply(self, record: DelayedCleared) -> None:
        if (subscription := self._subscriptions.get(record.name)) is not None:
            subscription.cleared = Cleared(record) if record.waiting else None
            self._names[record.name] = None

    def fired(self, entry: StoredEntry) -> None:
        """Handle a new entry of due messages, before dispatch can read it."""
        if self._names:
            places = fired_places(entry.body)
            for subscription, cleared in self._current():
                mask = cleared.fired(entry.first_ordinal, places)
                subscription.passing_mask(entry.first_ordinal, mask, Cause.CLEARED)
                subscription.acknowledge_skipped(entry, mask)

    def replayed(self, first_ordinal: int, body: bytes) -> None:
        """Repeat `fired` during recovery, because its acknowledgements may not be stored."""
        if self._names and (places := fired_places(body)):
            for subscription, cleared in self._current():
                if first_ordinal >= cleared.record.counted_ordinal:
                    mask = cleared.fired(first_ordinal, places)
                    subscription.passing_mask(first_ordinal, mask, Cause.CLEARED)
                    subscription.progress.restore_mask(first_ordinal, mask)

    def cancelled(self, position: Position, places: Sequence[SchedulePlace]) -> None:
        for _, cleared in self._current():
            cleared.cancelled((position.ledger_id, position.entry_id), places)

    def schedule_emptied(self) -> None:
        """Correct the counts, which can be too high after a restore."""
        for _, cleared in self._current():
            cleared.record = replace(cleared.record, waiting=0)

    def changes(self) -> list[StateRecord]:
        """Return the records to write before a checkpoint."""
        records: list[StateRecord] = []
        for subscription, cleared in self._current():
            changes = cleared.changes(subscription.cursor.floor)
            if subscription.durable:
                records += [*subscription.progress.take_passed(), *changes]
            if not cleared.record.waiting:
                subscription.cleared = None
        return records
