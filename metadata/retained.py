"""The part of a topic's record that lists the ledgers of its retained MQTT messages."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from magnetar.ids import LedgerId
from metadata.declarations import OpenArray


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

    runs: tuple[OpenArray[RetainedRun], ...] = ()
    covered: int = 0
    unfinished: tuple[LedgerId, ...] = ()

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        return (*(run.ledger_id for run in self.runs), *self.unfinished)

    def without(self, ledger_ids: Collection[LedgerId]) -> RetainedLedgers:
        return replace(
            self,
            runs=tuple(run for run in self.runs if run.ledger_id not in ledger_ids),
            unfinished=tuple(
                ledger_id for ledger_id in self.unfinished if ledger_id not in ledger_ids
            ),
        )


NO_RETAINED: Final = RetainedLedgers()
