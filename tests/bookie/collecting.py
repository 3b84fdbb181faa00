"""A garbage collector, and metadata that a test controls."""

import asyncio
import random

from bookie.compaction import Compactor
from bookie.garbage import GarbageCollector
from magnetar.errors import ConnectionLoss
from magnetar.ids import LedgerId
from magnetar.runtime.clock import SystemClock
from tests.bookie.harness import ONCE_IS_ENOUGH, Harness


class Metadata:
    """The set of existing ledgers, in a store that can be silent or stale."""

    def __init__(self, *ledgers: int) -> None:
        self.ledgers = set(ledgers)
        self.silent = False
        self.lying = False
        """Whether listings are empty, as after a reconnect to a server that lags."""
        self.lists_read = 0
        self.checked: list[int] = []

    async def exists(self, ledger_id: LedgerId) -> bool:
        await asyncio.sleep(0)
        if self.silent:
            raise ConnectionLoss("no response")
        self.checked.append(ledger_id)
        return ledger_id in self.ledgers

    async def list_bucket(self, ledger_id: LedgerId) -> frozenset[LedgerId]:
        await asyncio.sleep(0)
        if self.silent:
            raise ConnectionLoss("no response")
        self.lists_read += 1
        if self.lying:
            return frozenset()
        return frozenset(LedgerId(one) for one in self.ledgers if one >> 12 == ledger_id >> 12)


def collector(it: Harness, metadata: Metadata, live_ratio: float = 0.6) -> GarbageCollector:
    compactor = Compactor(it.storage, random.Random(2), live_ratio=live_ratio, max_victims=100)
    return GarbageCollector(
        it.storage,
        metadata.exists,
        metadata.list_bucket,
        compactor,
        SystemClock(),
        absent_for_s=ONCE_IS_ENOUGH,
    )
