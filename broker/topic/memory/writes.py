"""The share for batches that are being written, which shrinks while bookies are slow."""

from collections.abc import Callable
from typing import Final, override

from broker.topic.memory.share import MemoryShare

TARGET_DELAY_S: Final = 0.5
SLOWEST_SHARE: Final = 16
"""The limit falls at most to `max_bytes` divided by this."""
RECOVERY_STEPS: Final = 1_024


class WriteShare(MemoryShare):
    """Keeps the queue at the bookies short, because acknowledgements and leases wait in it too.

    A long queue would also make adds time out, and then be sent again.
    """

    def __init__(
        self, *, min_bytes: int, max_bytes: int, needed_bytes: int, free_bytes: Callable[[], int]
    ) -> None:
        super().__init__(min_bytes=min_bytes, max_bytes=max_bytes, free_bytes=free_bytes)
        self._guaranteed_bytes = min_bytes
        self._highest_bytes = max_bytes
        self._lowest_bytes = max(max_bytes // SLOWEST_SHARE, needed_bytes)

    def written(self, size_bytes: int, delay_s: float) -> None:
        """Adjust the limit to how long some batches took to be stored."""
        if delay_s > TARGET_DELAY_S:
            self._adjust(-size_bytes // 2)
        elif self.max_bytes < self._highest_bytes:
            self._adjust(size_bytes // 2)

    @override
    def _retry(self) -> None:
        # Blocked topics may hold all of a lowered limit, and then nothing is written.
        self._adjust(self._highest_bytes // RECOVERY_STEPS)
        super()._retry()

    def _adjust(self, change_bytes: int) -> None:
        wanted_bytes = self.max_bytes + change_bytes
        self.max_bytes = min(max(wanted_bytes, self._lowest_bytes), self._highest_bytes)
        self.min_bytes = min(self._guaranteed_bytes, self.max_bytes)
