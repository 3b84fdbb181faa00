"""The messages about the committed offsets of consumer groups."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import Bool, Int16, Int32, Int64, Versions


@dataclass(slots=True)
class CommitPartition:
    index: Int32 = 0
    offset: Int64 = 0
    leader_epoch: Annotated[Int32, Versions(6)] = -1
    metadata: str | None = None


@dataclass(slots=True)
class CommitTopic:
    name: str = ""
    partitions: Sequence[CommitPartition] = ()


@dataclass(slots=True)
class OffsetCommitRequest:
    group: str = ""
    generation: Int32 = -1
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(7)] = None
    retention_ms: Annotated[Int64, Versions(2, 4)] = -1
    topics: Sequence[CommitTopic] = ()


@dataclass(slots=True)
class PartitionResult:
    index: Int32 = 0
    error: Int16 = 0


@dataclass(slots=True)
class TopicResult:
    name: str = ""
    partitions: Sequence[PartitionResult] = ()


@dataclass(slots=True)
class OffsetCommitResponse:
    throttle_ms: Annotated[Int32, Versions(3)] = 0
    topics: Sequence[TopicResult] = ()


@dataclass(slots=True)
class WantedOffsets:
    name: str = ""
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class WantedGroup:
    group: str = ""
    member_id: Annotated[str | None, Versions(9)] = None
    member_epoch: Annotated[Int32, Versions(9)] = -1
    topics: Sequence[WantedOffsets] | None = None


@dataclass(slots=True)
class OffsetFetchRequest:
    group: Annotated[str, Versions(0, 7)] = ""
    topics: Annotated[Sequence[WantedOffsets] | None, Versions(0, 7)] = None
    groups: Annotated[Sequence[WantedGroup], Versions(8)] = ()
    require_stable: Annotated[Bool, Versions(7)] = False


@dataclass(slots=True)
class PartitionOffset:
    index: Int32 = 0
    offset: Int64 = -1
    leader_epoch: Annotated[Int32, Versions(5)] = -1
    metadata: str | None = ""
    error: Int16 = 0


@dataclass(slots=True)
class TopicOffsets:
    name: str = ""
    partitions: Sequence[PartitionOffset] = ()


@dataclass(slots=True)
class GroupOffsets:
    group: str = ""
    topics: Sequence[TopicOffsets] = ()
    error: Int16 = 0


@dataclass(slots=True)
class OffsetFetchResponse:
    throttle_ms: Annotated[Int32, Versions(3)] = 0
    topics: Annotated[Sequence[TopicOffsets], Versions(0, 7)] = ()
    error: Annotated[Int16, Versions(2, 7)] = 0
    groups: Annotated[Sequence[GroupOffsets], Versions(8)] = ()


@dataclass(slots=True)
class OffsetDeleteRequest:
    group: str = ""
    topics: Sequence[WantedOffsets] = ()


@dataclass(slots=True)
class OffsetDeleteResponse:
    error: Int16 = 0
    throttle_ms: Int32 = 0
    topics: Sequence[TopicResult] = ()
