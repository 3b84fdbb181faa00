"""Divides a broker's `memory_budget_bytes` between the uses of memory.

Each use is guaranteed a small part, and may take more while the others leave it free. A message
passes through several uses, so the guarantees keep an earlier one from blocking a later one.
"""

from collections.abc import Callable
from typing import Final

from broker.settings import BrokerSettings
from broker.topic.memory.read_ahead import ReadAhead
from broker.topic.memory.share import MemoryShare
from broker.topic.memory.writes import WriteShare
from broker.topic.rates.byte_budget import TOPIC_SHARE
from magnetar.setting import values_of

DEFAULT_BUDGET_BYTES: Final = 512 << 20


class BrokerMemory:
    """The shares that topics use. A limit that an operator has set is guaranteed in full."""

    def __init__(self, settings: BrokerSettings) -> None:
        limits = settings.limits
        self.budget_bytes = budget = limits.memory_budget_bytes or DEFAULT_BUDGET_BYTES
        self._explicit = explicit = {
            key: int(value) for key, value in values_of(settings) if key in settings.explicit_keys
        }
        self._shares: dict[str, MemoryShare] = {}
        self._counted: dict[str, Callable[[], int]] = {}

        self.tail_cache_bytes = limits.tail_cache_bytes
        if "tail_cache_bytes" not in explicit:
            self.tail_cache_bytes = min(limits.tail_cache_bytes, budget // 8)

        needed_bytes = TOPIC_SHARE * explicit.get("pending_publish_bytes", 0)
        self.writes = WriteShare(
            min_bytes=max(budget // 16, needed_bytes),
            max_bytes=max(budget // 8, needed_bytes),
            needed_bytes=needed_bytes,
            free_bytes=self._free_bytes,
        )
        """The batches of all ports that are being written to bookies."""
        self._shares["writes"] = self.writes
        self.waiting = self._share("grpc_batches", min_bytes=budget // 16, max_bytes=budget // 4)
        """The batches of the SDK and of peers that wait for their topics."""
        self.forwarding = self._share(
            "forwarding",
            min_bytes=budget // 64,
            max_bytes=min(limits.forwarding_bytes, budget // 8),
            needed_bytes=explicit.get("forwarding_bytes", 0),
        )
        self.deliveries = self._share("deliveries", min_bytes=budget // 32, max_bytes=budget // 8)
        """The deliveries that clients' connections have not taken yet."""
        reads = self._share(
            "read_ahead",
            min_bytes=budget // 16,
            max_bytes=budget // 4,
            needed_bytes=4 * explicit.get("read_ahead_bytes", 0),
        )
        self.read_ahead = ReadAhead(reads, limits.read_ahead_bytes)

    def count(self, use: str, used_bytes: Callable[[], int]) -> None:
        """Add a use that enforces a limit of its own. The shares get only what it leaves."""
        self._counted[use] = used_bytes

    def used_bytes(self) -> dict[str, int]:
        """Return what each use holds."""
        used = {use: share.taken_bytes for use, share in self._shares.items()}
        return used | {use: used_bytes() for use, used_bytes in self._counted.items()}

    @property
    def waiting_producers(self) -> int:
        """The number of producers and connections that wait for their turn in a share."""
        return sum(share.waiting for share in self._shares.values())

    def _share(
        self, use: str, *, min_bytes: int, max_bytes: int, needed_bytes: int = 0
    ) -> MemoryShare:
        """Add a share. `needed_bytes` is what it takes to honour a limit that an operator set."""
        share = MemoryShare(
            min_bytes=max(min_bytes, needed_bytes),
            max_bytes=max(max_bytes, needed_bytes),
            free_bytes=self._free_bytes,
        )
        self._shares[use] = share
        return share

    def _free_bytes(self) -> int:
        free_bytes = self.budget_bytes
        # A large explicit limit must not shrink the other shares while it is unused.
        max_reserved_bytes = self.budget_bytes // 16
        for share in self._shares.values():
            free_bytes -= max(share.taken_bytes, min(share.min_bytes, max_reserved_bytes))
        for used_bytes in self._counted.values():
            free_bytes -= used_bytes()
        return free_bytes
