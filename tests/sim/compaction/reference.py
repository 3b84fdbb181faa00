"""What was published, and what a reader of the compacted topic must therefore get."""

from collections.abc import Iterator
from typing import NamedTuple

from broker.api.requests import Delivery
from magnetar.entry import EntryView, parse_prefix
from magnetar.receiving.picked_view import PickedView


class Sent(NamedTuple):
    key: str | None
    value: bytes | None
    """None for a tombstone."""


Table = dict[str | int, bytes]
"""The values by key. A message without a key is stored under its ordinal."""


def apply(table: Table, ordinal: int, message: Sent) -> None:
    key = ordinal if message.key is None else message.key
    if message.value is None:
        table.pop(key, None)
    else:
        table[key] = message.value


class Reference:
    """One producer sends each message until it is stored, so its number is its ordinal."""

    def __init__(self) -> None:
        self.sent: list[Sent] = []
        self.confirmed = 0
        self.ids: dict[int, tuple[int, int, int]] = {}
        self.violations: list[str] = []

    def note_id(self, ordinal: int, message_id: tuple[int, int, int]) -> None:
        if self.ids.setdefault(ordinal, message_id) != message_id:
            self.violations.append(f"C2 message {ordinal} changed its id to {message_id}")

    def messages_of(self, delivery: Delivery) -> Iterator[tuple[int, int]]:
        """Check a delivery, and yield the ordinal and the batch index of its messages."""
        prefix, batch = parse_prefix(delivery.entry)
        view = PickedView(batch, delivery.picked) if delivery.picked else EntryView(batch)
        skipped = int.from_bytes(delivery.skip, "little")
        for index in view.indexes if delivery.picked else range(view.count):
            ordinal = prefix.first_ordinal + index
            found = Sent(
                view.partition_key(index), None if view.is_null(index) else view.payload(index)
            )
            if found != self.sent[ordinal] or view.sequence_id(index) != ordinal:
                self.violations.append(f"C2 message {ordinal} is {found}, not {self.sent[ordinal]}")
            self.note_id(ordinal, (delivery.ledger_id, delivery.entry_id, index))
            if not skipped >> index & 1:
                yield ordinal, index

    def table_of(self, ordinals) -> Table:
        table: Table = {}
        for ordinal in ordinals:
            apply(table, ordinal, self.sent[ordinal])
        return table

    def check(self, who: str, ordinals: list[int], end: int) -> None:
        """Compare what a reader got with the topic, for the keys unchanged from `end` on."""
        found, expected = self.table_of(ordinals), self.table_of(range(end))
        later = {one.key for one in self.sent[end:]} | {*range(end, len(self.sent))}
        for key in sorted((found.keys() | expected.keys()) - later, key=str):
            if found.get(key) != expected.get(key):
                self.violations.append(
                    f"C2 {who} has {found.get(key)} for {key}, not {expected.get(key)}"
                )

    def check_none_is_stale(self, ordinals: list[int], end: int) -> None:
        """With retention a key may be missing, but it must not have a replaced value."""
        latest = {one.key: at for at, one in enumerate(self.sent[:end])}
        for key, at in {self.sent[at].key: at for at in ordinals}.items():
            if key is not None and at < latest.get(key, 0) and self.sent[latest[key]].value:
                self.violations.append(f"C7 {key} has message {at}, not {latest[key]}")

    def check_erased(self, entry, erased_below: int) -> None:
        """Check that a log entry lacks the replaced values, and no latest one."""
        for at in range(entry.first_ordinal, entry.end_ordinal):
            sent, is_removed = self.sent[at], entry.removed >> at - entry.first_ordinal & 1
            later = [n for n in range(at + 1, len(self.sent)) if self.sent[n].key == sent.key]
            is_replaced = sent.key is not None and bool(later)
            if is_replaced and later[0] < erased_below and not is_removed:
                self.violations.append(f"C6 the replaced message {at} is still readable")
            if is_removed and not is_replaced and sent.value is not None:
                self.violations.append(f"C6 the latest value {at} is hidden")
