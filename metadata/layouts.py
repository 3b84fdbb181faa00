"""The layout of a resized topic, and the marks at which each partition changes to a later layout.

A layout says how many partitions producers use. Each resize starts a new layout epoch. A topic that
was never resized has no layout and no marks, and all its messages belong to epoch 0.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from metadata.declarations import Array, Pairs

Versions = Pairs[int]
"""For each cluster, the version of its latest change of size that this cluster has a mark for."""
THIS_CLUSTER: Final = ""


@dataclass(frozen=True, slots=True)
class Layout:
    """The partitions that producers use, which are those numbered below `partitions`."""

    partitions: int
    epoch: int = 0
    changing: bool = False
    """Whether some partition may still accept batches of the previous epoch. Producers wait."""
    changed_ms: int = 0
    decided_ms: int = 0
    """When an operator chose the size, in any cluster. The latest choice wins in all of them."""
    versions: Versions = ()

    def resized(self, partitions: int, now_ms: int) -> Layout:
        """Return the layout that follows an operator's request for this size."""
        return self._next(partitions, max(now_ms, self.decided_ms + 1), {}, now_ms)

    def merged(self, peer: Layout, now_ms: int) -> Layout:
        """Return the layout that follows a peer's: the later size, and the higher versions."""
        decided_ms, partitions = self.decided_ms, self.partitions
        if peer.decided_ms and (peer.decided_ms, peer.partitions) > (decided_ms, partitions):
            decided_ms, partitions = peer.decided_ms, peer.partitions
        return self._next(partitions, decided_ms, dict(peer.versions), now_ms)

    def covers(self, peer: Layout) -> bool:
        """Return whether merging a peer's layout would add nothing."""
        merged = self.merged(peer, 0)
        return replace(merged, epoch=self.epoch, changed_ms=self.changed_ms) == self

    def _next(
        self, partitions: int, decided_ms: int, others: Mapping[str, int], now_ms: int
    ) -> Layout:
        versions = dict(self.versions)
        for cluster, version in others.items():
            versions[cluster] = max(versions.get(cluster, 0), version)
        if partitions != self.partitions:
            # A time, so that the versions of a re-created or restored topic are new to its peers.
            versions[THIS_CLUSTER] = max(versions.get(THIS_CLUSTER, 0) + 1, now_ms)
        return Layout(
            partitions, self.epoch + 1, False, now_ms, decided_ms, tuple(sorted(versions.items()))
        )


class LayoutMark(NamedTuple):
    """The ordinal of a partition's first message in a layout epoch."""

    epoch: int
    ordinal: int
    versions: Versions = ()


Marks = tuple[Array[LayoutMark], ...]
"""A partition's marks, with ascending epochs and ordinals."""
NO_MARK: Final = LayoutMark(0, 0)


def mark_at(marks: Marks, ordinal: int) -> LayoutMark:
    """Return the mark of the epoch to which the message with this ordinal belongs."""
    return next((mark for mark in reversed(marks) if mark.ordinal <= ordinal), NO_MARK)


def marks_from(marks: Marks, first_ordinal: int) -> Marks:
    """Return the marks without those of epochs that have no message from this ordinal on."""
    ends = [mark.ordinal for mark in marks[1:]]
    used = (
        mark
        for mark, end in zip(marks, ends, strict=False)
        if end > max(mark.ordinal, first_ordinal)
    )
    return (*used, *marks[-1:])
