"""Tunes Python's garbage collector for a server.

High thresholds keep collections rare, but a full collection may then be hours away. Until it runs,
an unloaded topic keeps its memory, because its parts refer to each other. A server therefore also
collects whenever its heap has grown by half, so the cost is proportional to the growth.
"""

from __future__ import annotations

import gc
import sys
from typing import Final

THRESHOLDS: Final = (50_000, 20, 20)
CHECK_INTERVAL_S: Final = 10.0
MIN_GROWTH_BLOCKS: Final = 100_000
MAX_BLOCKS: Final = 2_000_000
"""A larger heap is left to the thresholds, because a collection stops all threads for too long."""


class GarbageCollector:
    """Create it when the server has started. What exists by then is never collected."""

    def __init__(self) -> None:
        gc.collect()
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        gc.enable()
        self._frozen_blocks = sys.getallocatedblocks()
        self._live_blocks = 0

    def collect_if_grown(self) -> None:
        allowed = self._live_blocks + max(self._live_blocks // 2, MIN_GROWTH_BLOCKS)
        if allowed < self._blocks() <= MAX_BLOCKS:
            gc.collect()
            self._live_blocks = self._blocks()

    def _blocks(self) -> int:
        return sys.getallocatedblocks() - self._frozen_blocks
