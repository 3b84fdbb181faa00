"""The interface for storing *runs*: ledgers of delayed messages, sorted by due time.

`ledger.schedule_runs` implements it.
"""

from collections.abc import Sequence
from typing import Protocol

from ledger.schedule_runs import Covered
from magnetar.ids import LedgerId
from metadata.topics import ScheduleRun


class RunSink(Protocol):
    """Writes one run, which is a ledger of delayed messages sorted by due time.

    `RunWriter` implements this interface.
    """

    @property
    def ledger_id(self) -> LedgerId: ...

    async def write(self, body: bytes) -> None:
        """Append an entry, waiting first if too many writes are pending."""

    async def complete(self, replaced: Sequence[LedgerId], covered: Covered | None) -> ScheduleRun:
        """Commit this ledger of delayed messages, and atomically remove the ledgers in
        `replaced`.
        """

    def abandon(self, reason: str) -> None:
        """Stop writing, without committing this ledger of delayed messages."""


class RunStore(Protocol):
    """Stores one topic's runs, which are ledgers of delayed messages sorted by due time.

    `ScheduleRuns` implements this interface.
    """

    @property
    def finished(self) -> tuple[ScheduleRun, ...]:
        """The sorted ledgers of delayed messages that were completely written and committed."""

    @property
    def covered(self) -> Covered:
        """How far the log of delayed messages has been copied into ledgers sorted by due time."""

    async def begin(self) -> RunSink:
        """Start writing a new ledger of delayed messages, sorted by due time."""

    async def drop(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Delete these sorted ledgers of delayed messages."""

    async def drop_unfinished(self) -> None:
        """Delete the sorted ledgers of delayed messages that were started but never committed."""

    async def read(
        self, ledger_id: LedgerId, first: int, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        """Read entries from a sorted ledger of delayed messages, starting at entry `first`."""
