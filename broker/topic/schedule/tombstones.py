"""Merges the tombstones of all sorted runs into one stream.

A tombstone says that a delayed message was cancelled or rescheduled.
"""

import heapq
from collections.abc import Iterable

from broker.topic.schedule.runs.run import SortedRun


class TombstoneStream:
    """The merged tombstones of several sorted runs. Query it with increasing sort keys only."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, int, SortedRun]] = []

    def follow(self, runs: Iterable[SortedRun]) -> None:
        """Replace the set of sorted runs from which tombstones are read."""
        self._heap = [
            (*head, run.ledger_id, run) for run in runs if (head := run.tombstones.head) is not None
        ]
        heapq.heapify(self._heap)

    def holds(self, mark: tuple[int, int]) -> bool | None:
        """Return whether the message with this sort key has a tombstone.

        None means that a block of tombstones must be loaded first.
        """
        heap = self._heap
        while heap and heap[0][:2] <= mark:
            due_ms, sequence, ledger_id, run = heap[0]
            head = run.tombstones.head
            if head is not None and head <= mark and not run.tombstones.ready:
                return None  # only a block that may contain the mark must be loaded
            if head == mark:
                return True
            if head == (due_ms, sequence):
                run.tombstones.advance()
                head = run.tombstones.head
            if head is None:
                heapq.heappop(heap)
            else:
                heapq.heapreplace(heap, (*head, ledger_id, run))
        return False
