"""The interface through which the ledger layer calls bookies."""

from collections.abc import Callable, Sequence
from typing import Protocol

from ledger.add_frames import AddList, OnStatuses
from ledger.erasure_call import EraseReply
from ledger.framed_client import BookieClientLimits, FramedBookieClient
from ledger.wire import AddRequest, ReadLacReply, ReadLacRequest, ReadReply, ReadRequest, Status
from magnetar.ids import BookieId

__all__ = ["BookieClient", "BookieClientLimits", "FramedBookieClient"]


class BookieClient(Protocol):
    """A client for all bookies.

    Every call has a deadline. A bookie's failure is reported as the status UNKNOWN, not as an
    exception.
    """

    def add_nowait(
        self, bookie: BookieId, request: AddRequest, on_reply: Callable[[Status], None]
    ) -> None:
        """Send an add. `on_reply` is called once, and never before this call returns."""

    def add_all(self, bookie: BookieId, lists: Sequence[tuple[AddList, OnStatuses]]) -> None:
        """Send these adds now. Each callback is called once, and never before this call returns."""

    async def add(self, bookie: BookieId, request: AddRequest) -> Status:
        """Add one entry and wait for its status."""

    def read_nowait(
        self, bookie: BookieId, request: ReadRequest, on_reply: Callable[[ReadReply], None]
    ) -> None:
        """Like `read`. `on_reply` is called once, and never before this call returns."""

    def read_lac_nowait(
        self, bookie: BookieId, request: ReadLacRequest, on_reply: Callable[[ReadLacReply], None]
    ) -> None:
        """Like `read_lac`, with a callback as in `read_nowait`."""

    async def read(self, bookie: BookieId, request: ReadRequest) -> ReadReply:
        """Read a range of entries. A wrong digest or a missing response gives UNKNOWN."""

    async def read_lac(self, bookie: BookieId, request: ReadLacRequest) -> ReadLacReply:
        """Read the highest LAC that the bookie knows."""

    async def erase(self, bookie: BookieId) -> EraseReply:
        """Wait until the bookie's files have no entry of a deleted ledger (R28).

        Unlike the other calls, this has no deadline, and raises MagnetarError if it fails.
        """

    async def close(self) -> None:
        """Close all connections. Pending requests complete with UNKNOWN."""
