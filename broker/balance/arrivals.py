"""The new owner's side of a hand-off: read ahead, and load the topic once its record says so.

It watches the record itself, so a topic with delayed messages and no client is loaded even if the
old owner dies right after its compare-and-set.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from broker.settings import BalanceLimits
from ledger.driver import LedgerStore
from ledger.state_log import ReadAhead, StateLog
from magnetar.errors import InvalidArgument, MagnetarError, NotFound, NotOwner
from magnetar.runtime.clock import Clock
from metadata.topics import Owner, TopicRepository

KEPT_S: Final = 30.0
"""What was read ahead is dropped if the topic has not come by then."""
RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


class Arrivals:
    """The topics that other brokers have announced; at most one task per topic."""

    def __init__(
        self, broker_id: str, topics: TopicRepository, ledgers: LedgerStore,
        load: Callable[[str], Awaitable[object]], clock: Clock, limits: BalanceLimits,
    ) -> None:
        self._broker_id = broker_id
        self._topics = topics
        self._ledgers = ledgers
        self._load = load
        self._clock = clock
        self._limits = limits
        self._read_ahead: dict[str, ReadAhead] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}

    async def expect(self, name: str) -> None:
        """Raises the errors of reading, so that a broker without bookies gets no topics."""
        record = await self._topics.look(name)
        read: ReadAhead = {}
        with suppress(TimeoutError):  # the rest is read when the topic is loaded
            async with asyncio.timeout(self._limits.call_timeout_s / 2):
                await StateLog.read_ahead(record.state_ledgers, self._ledgers, read)
        if name in self.tasks:
            self.tasks[name].cancel()
        self._read_ahead[name] = read
        self.tasks[name] = asyncio.create_task(
            self._receive(name, record.owner), name=f"arrival of {name}")

    def take_read_ahead(self, name: str) -> ReadAhead:
        return self._read_ahead.pop(name, {})

    async def _receive(self, name: str, former: Owner | None) -> None:
        changed = asyncio.Event()
        stop_watching = self._topics.watch(name, changed.set)
        expiry = asyncio.get_running_loop().call_later(KEPT_S, self.take_read_ahead, name)
        try:
            while True:
                changed.clear()
                try:
                    owner = (await self._topics.look(name)).owner
                    if owner == former:
                        await changed.wait()
                        continue
                    if owner is not None and owner.broker_id == self._broker_id:
                        await self._load(name)
                    return
                except (NotFound, NotOwner, InvalidArgument):
                    return  # deleted, or taken by another broker
                except MagnetarError as error:
                    _log.info("%s is not loaded yet, trying again: %s", name, error)
                    await self._clock.sleep(RETRY_S)
        finally:
            stop_watching()
            expiry.cancel()
            if self.tasks.get(name) is asyncio.current_task():
                del self.tasks[name]
                self.take_read_ahead(name)
