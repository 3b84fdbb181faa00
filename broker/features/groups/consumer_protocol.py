"""The formats of a classic consumer's subscription and assignment. This module does no I/O.

Classic members name topics, whereas a coordinator that assigns partitions uses the topics' ids.
"""

import struct
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from broker.features.groups.api import GroupError, Partition, Problem, Topics

_INT16: Final = struct.Struct(">h")
_INT32: Final = struct.Struct(">i")

NamedPartitions = frozenset[tuple[str, int]]


class MemberSubscription(NamedTuple):
    """The metadata with which a classic consumer joins."""

    topics: tuple[str, ...]
    owned: NamedPartitions
    """The partitions that a cooperative consumer keeps during the rebalance."""


class _MetadataReader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, size_bytes: int) -> bytes:
        """Return the next bytes. A negative size stands for null."""
        start, self._at = self._at, self._at + max(size_bytes, 0)
        if self._at > len(self._data):
            raise GroupError(Problem.INCONSISTENT_PROTOCOL)
        return self._data[start : self._at]

    def number(self, layout: struct.Struct = _INT32) -> int:
        return int(layout.unpack(self.take(layout.size))[0])

    def name(self) -> str:
        return self.take(self.number(_INT16)).decode(errors="replace")

    def partitions(self) -> NamedPartitions:
        found: set[tuple[str, int]] = set()
        for _ in range(self.number()):
            name = self.name()
            found.update((name, self.number()) for _ in range(self.number()))
        return frozenset(one for one in found if one[1] >= 0)

    def topics(self) -> tuple[str, ...]:
        return tuple(sorted({self.name() for _ in range(self.number())}))


def topics_in(metadata: bytes) -> set[str] | None:
    """Return the topics of a consumer's metadata, or None if they cannot be decoded."""
    try:
        return {*_MetadataReader(metadata[_INT16.size :]).topics()}
    except GroupError:
        return None


def read_subscription(metadata: bytes) -> MemberSubscription:
    """Decode a consumer's metadata. Raises GroupError."""
    data = _MetadataReader(metadata)
    version, topics = data.number(_INT16), data.topics()
    if version < 1:
        return MemberSubscription(topics, frozenset())
    data.take(data.number())  # the assignor's own data
    return MemberSubscription(topics, data.partitions())


def read_assignment(assignment: bytes) -> tuple[NamedPartitions, bytes]:
    """Return an assignment's partitions and its assignor's own data. Raises GroupError."""
    if not assignment:
        return frozenset(), b""
    data = _MetadataReader(assignment[_INT16.size :])
    return data.partitions(), data.take(data.number())


def write_assignment(partitions: Iterable[Partition], topics: Topics) -> bytes:
    """Encode those of the partitions that belong to `topics`."""
    indexes: dict[bytes, list[int]] = {}
    for topic_id, index in sorted(partitions):
        if topic_id in topics:
            indexes.setdefault(topics[topic_id].name.encode(), []).append(index)
    parts = (
        struct.pack(f">h{len(name)}si{len(found)}i", len(name), name, len(found), *found)
        for name, found in indexes.items()
    )
    return struct.pack(">hi", 0, len(indexes)) + b"".join(parts) + _INT32.pack(0)


def with_ids(partitions: NamedPartitions, topics: Topics) -> frozenset[Partition]:
    """Replace the topics' names by their ids, and leave out the topics that do not exist."""
    ids: Mapping[str, bytes] = {one.name: topic_id for topic_id, one in topics.items()}
    return frozenset((ids[name], index) for name, index in partitions if name in ids)
