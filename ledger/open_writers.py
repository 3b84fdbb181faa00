"""The ledgers that a process is writing. A backup pauses their confirmations (B1)."""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from magnetar.ids import BookieId, EntryId, LedgerId
from serverlib.next_turn import report_exception


class Writer(Protocol):
    @property
    def last_add_confirmed(self) -> EntryId: ...


class OpenWriters:
    """While it is paused, writers still send entries, but act as if no bookie had responded."""

    def __init__(self, on_pause: Callable[[], None]) -> None:
        self._on_pause = on_pause
        self.by_id: dict[LedgerId, Writer] = {}
        self.late_bytes = Counter[BookieId]()
        """The size of the confirmed adds that each bookie has refused, until their retry."""
        self.is_paused = False
        self._responses: list[Callable[[], None]] = []
        """There is at most one for each add in flight."""
        self._resumed = asyncio.Event()

    def pause(self) -> dict[LedgerId, int]:
        """Stop confirming entries, and return the number of confirmed entries of each ledger."""
        self.is_paused = True
        self._resumed.clear()
        self._on_pause()
        return {ledger_id: one.last_add_confirmed + 1 for ledger_id, one in self.by_id.items()}

    def delay(self, handle_response: Callable[[], None]) -> None:
        """Call the function at `resume`."""
        self._responses.append(handle_response)

    async def wait_for_resume(self) -> None:
        while self.is_paused:
            await self._resumed.wait()

    def resume(self) -> None:
        self.is_paused = False
        self._resumed.set()
        responses, self._responses = self._responses, []
        for handle_response in responses:
            try:
                handle_response()
            except Exception as error:  # the other ledgers still need their responses
                report_exception(error)
