"""Pauses the consumers of a gRPC call while unsent deliveries use up their memory."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable

from broker.topic.memory.share import RETRY_S, Account


class UnsentDeliveries:
    """The deliveries that the Consume streams of one call have queued.

    A call that has queued nothing always gets a delivery, so stalled clients stop no other client.
    """

    def __init__(self) -> None:
        self._size_bytes = 0
        self._paused: OrderedDict[Account, Callable[[], None]] = OrderedDict()
        self._next_resume: asyncio.Handle | None = None

    def update(self, account: Account, size_bytes: int) -> None:
        """Record how much a stream has queued."""
        has_fallen = size_bytes < account.size_bytes
        self._size_bytes += size_bytes - account.size_bytes
        account.set(size_bytes)
        if has_fallen and self._paused:
            self._resume_first()

    def pauses(self, account: Account, resume: Callable[[], None]) -> bool:
        """Return whether a stream must wait. If so, `resume` is called when its turn has come."""
        if not self._size_bytes or account.has_room:
            return False
        self._paused[account] = resume
        if self._next_resume is None:
            self._next_resume = asyncio.get_running_loop().call_later(RETRY_S, self._resume_first)
        return True

    def remove(self, account: Account) -> None:
        """Forget a stream that has ended."""
        self._paused.pop(account, None)
        self.update(account, 0)

    def _resume_first(self) -> None:
        if self._next_resume is not None:
            self._next_resume.cancel()
            self._next_resume = None
        if (account := next(iter(self._paused), None)) is None:
            return
        loop = asyncio.get_running_loop()
        if self._size_bytes and not account.has_room:
            self._next_resume = loop.call_later(RETRY_S, self._resume_first)
        else:
            self._paused.pop(account)()
            self._next_resume = loop.call_soon(self._resume_first)
