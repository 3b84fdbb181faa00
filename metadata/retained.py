"""The part of a topic's record that lists the ledgers of its retained MQTT messages."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from magnetar.errors import InvalidFrame
from magnetar.ids import LedgerId
from metadata.records import Json, RecordReader


class RetainedRun(NamedTuple):
    """A closed ledger of retained messages, sorted by their MQTT topics."""

    ledger_id: LedgerId
    entries: int
    size_bytes: int
    index_entry: int
    """The first entry of its index."""
    keys: int
    added_messages: int
    """How many more messages there are with this run than with only the older ones."""
    added_index_bytes: int
    """The same for the memory that they count as. Both can be negative."""


@dataclass(frozen=True, slots=True)
class RetainedLedgers:
    """A topic's runs, oldest first. They have the changes before the ordinal `covered`."""

    runs: tuple[RetainedRun, ...] = ()
    covered: int = 0
    unfinished: tuple[LedgerId, ...] = ()

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        return (*(one.ledger_id for one in self.runs), *self.unfinished)

    def without(self, ledger_ids: Collection[LedgerId]) -> RetainedLedgers:
        return replace(
            self,
            runs=tuple(one for one in self.runs if one.ledger_id not in ledger_ids),
            unfinished=tuple(one for one in self.unfinished if one not in ledger_ids),
        )


NO_RETAINED: Final = RetainedLedgers()


def encode_retained(retained: RetainedLedgers) -> dict[str, Json]:
    return {
        "runs": [[*one] for one in retained.runs],
        "covered": retained.covered,
        "unfinished": [*retained.unfinished],
    }


def decode_retained(part: Any) -> RetainedLedgers:
    """Decode the field of a topic's record, which may be missing. Raises InvalidFrame."""
    if part is None:
        return NO_RETAINED
    reader = RecordReader.nested("retained messages", part)
    return RetainedLedgers(
        tuple(map(_decode_run, reader.items("runs"))),
        reader.number("covered"),
        tuple(map(LedgerId, reader.numbers("unfinished"))),
    )


def _decode_run(part: Any) -> RetainedRun:
    count = len(RetainedRun._fields)
    if not isinstance(part, list) or len(part) < count or any(type(n) is not int for n in part):
        raise InvalidFrame("invalid topic record: a ledger of retained messages is malformed")
    return RetainedRun._make(part[:count])
