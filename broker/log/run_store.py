"""The schedule's interface to stored runs; `ledger.schedule_runs` implements it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ledger.schedule_runs import Covered
from magnetar.ids import LedgerId
from metadata.topics import ScheduleRun


class RunSink(Protocol):
    """A run that is being written. `RunWriter` implements this interface."""

    @property
    def ledger_id(self) -> LedgerId: ...

    async def write(self, body: bytes) -> None:
        """Append an entry, waiting first if too many writes are pending."""

    async def complete(self, replaced: Sequence[LedgerId], covered: Covered | None) -> ScheduleRun:
        """Commit the run, which atomically replaces the given runs."""

    def abandon(self, reason: str) -> None:
        """Stop writing, and leave the run unfinished."""


class RunStore(Protocol):
    """The sorted runs of one topic's schedule. `ScheduleRuns` implements this interface."""

    @property
    def finished(self) -> tuple[ScheduleRun, ...]:
        """The committed runs."""

    @property
    def covered(self) -> Covered:
        """The last schedule record that the runs cover."""

    async def begin(self) -> RunSink:
        """Start writing a run."""

    async def drop(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Delete these runs."""

    async def drop_unfinished(self) -> None:
        """Delete the runs that were never completed."""

    async def read(
        self, ledger_id: LedgerId, first: int, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        """Read the entries of a run, starting at entry `first`."""
