"""The interface for storing *runs*: ledgers of delayed messages, sorted by due time.

`ledger.schedule_runs` implements it.
"""

from __future__ import annotations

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
        """Commit this sorted run, and atomically remove the runs in `replaced`."""

    def abandon(self, reason: str) -> None:
        """Stop writing, without committing the sorted run."""


class RunStore(Protocol):
    """Stores one topic's runs, which are ledgers of delayed messages sorted by due time.

    `ScheduleRuns` implements this interface.
    """

    @property
    def finished(self) -> tuple[ScheduleRun, ...]:
        """The sorted runs of delayed messages that were completely written and committed."""

    @property
    def covered(self) -> Covered:
        """The point in the schedule log up to which messages have been moved into sorted runs."""

    async def begin(self) -> RunSink:
        """Start writing a sorted run of delayed messages to a new ledger."""

    async def drop(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Delete the sorted runs that are stored in these ledgers."""

    async def drop_unfinished(self) -> None:
        """Delete the sorted runs that were started but never committed."""

    async def read(
        self, ledger_id: LedgerId, first: int, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        """Read entries from the ledger of a sorted run, starting at entry `first`."""
