"""The messages of share groups."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated

from broker.protocols.kafka.codec import (
    NO_UUID,
    NOT_PROVIDED,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    Records,
    Uuid,
    Versions,
)
from broker.protocols.kafka.messages.consumers import NamedAssignment, Partitions

# --- members


@dataclass(slots=True)
class ShareGroupHeartbeatRequest:
    """A null field has not changed. The response is a `ConsumerGroupHeartbeatResponse`."""

    group: str = ""
    member_id: str = ""
    epoch: Int32 = 0
    rack: str | None = None
    topics: Sequence[str] | None = None


@dataclass(slots=True)
class ShareGroupDescribeRequest:
    groups: Sequence[str] = ()
    with_operations: Bool = False


@dataclass(slots=True)
class DescribedShareMember:
    member_id: str = ""
    rack: str | None = None
    epoch: Int32 = 0
    client_id: str = ""
    host: str = ""
    topics: Sequence[str] = ()
    assignment: NamedAssignment = field(default_factory=NamedAssignment)


@dataclass(slots=True)
class DescribedShareGroup:
    error: Int16 = 0
    message: str | None = None
    group: str = ""
    state: str = ""
    epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor: str = ""
    members: Sequence[DescribedShareMember] = ()
    operations: Int32 = NOT_PROVIDED


@dataclass(slots=True)
class ShareGroupDescribeResponse:
    throttle_ms: Int32 = 0
    groups: Sequence[DescribedShareGroup] = ()


# --- records


@dataclass(slots=True)
class AcknowledgementBatch:
    """A range of offsets, with one type for all of them or one for each."""

    first: Int64 = 0
    last: Int64 = 0
    types: Sequence[Int8] = ()


@dataclass(slots=True)
class SharePartition:
    index: Int32 = 0
    batches: Sequence[AcknowledgementBatch] = ()


@dataclass(slots=True)
class ShareTopic:
    topic_id: Uuid = NO_UUID
    partitions: Sequence[SharePartition] = ()


@dataclass(slots=True)
class ShareFetchRequest:
    group: str | None = None
    member_id: str | None = None
    epoch: Int32 = 0
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 0
    max_records: Int32 = 0
    batch_size: Int32 = 0
    acquire_mode: Annotated[Int8, Versions(2)] = 0
    renews: Annotated[Bool, Versions(2)] = False
    topics: Sequence[ShareTopic] = ()
    forgotten: Sequence[Partitions] = ()


@dataclass(slots=True)
class CurrentLeader:
    """A partition's new leader. With -1, the client refreshes its metadata to find it."""

    node_id: Int32 = -1
    epoch: Int32 = -1


@dataclass(slots=True)
class Endpoint:
    node_id: Int32 = 0
    host: str = ""
    port: Int32 = 0
    rack: str | None = None


@dataclass(slots=True)
class AcquiredRecords:
    first: Int64 = 0
    last: Int64 = 0
    deliveries: Int16 = 0


@dataclass(slots=True)
class AcquiredPartition:
    index: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    acknowledge_error: Int16 = 0
    acknowledge_message: str | None = None
    leader: CurrentLeader = field(default_factory=CurrentLeader)
    records: Records = b""
    acquired: Sequence[AcquiredRecords] = ()


@dataclass(slots=True)
class AcquiredTopic:
    topic_id: Uuid = NO_UUID
    partitions: Sequence[AcquiredPartition] = ()


@dataclass(slots=True)
class ShareFetchResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    lock_ms: Int32 = 0
    topics: Sequence[AcquiredTopic] = ()
    endpoints: Sequence[Endpoint] = ()


@dataclass(slots=True)
class ShareAcknowledgeRequest:
    group: str | None = None
    member_id: str | None = None
    epoch: Int32 = 0
    renews: Annotated[Bool, Versions(2)] = False
    topics: Sequence[ShareTopic] = ()


@dataclass(slots=True)
class AcknowledgedPartition:
    index: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    leader: CurrentLeader = field(default_factory=CurrentLeader)


@dataclass(slots=True)
class AcknowledgedTopic:
    topic_id: Uuid = NO_UUID
    partitions: Sequence[AcknowledgedPartition] = ()


@dataclass(slots=True)
class ShareAcknowledgeResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    lock_ms: Annotated[Int32, Versions(2)] = 0
    topics: Sequence[AcknowledgedTopic] = ()
    endpoints: Sequence[Endpoint] = ()


# --- start offsets


@dataclass(slots=True)
class WantedTopic:
    name: str = ""
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class WantedGroup:
    group: str = ""
    topics: Sequence[WantedTopic] | None = None


@dataclass(slots=True)
class DescribeOffsetsRequest:
    groups: Sequence[WantedGroup] = ()


@dataclass(slots=True)
class PartitionStart:
    index: Int32 = 0
    offset: Int64 = -1
    leader_epoch: Int32 = -1
    lag: Annotated[Int64, Versions(1)] = -1
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class TopicStarts:
    name: str = ""
    topic_id: Uuid = NO_UUID
    partitions: Sequence[PartitionStart] = ()


@dataclass(slots=True)
class GroupStarts:
    group: str = ""
    topics: Sequence[TopicStarts] = ()
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class DescribeOffsetsResponse:
    throttle_ms: Int32 = 0
    groups: Sequence[GroupStarts] = ()


@dataclass(slots=True)
class NewStart:
    index: Int32 = 0
    offset: Int64 = 0


@dataclass(slots=True)
class NewStarts:
    name: str = ""
    partitions: Sequence[NewStart] = ()


@dataclass(slots=True)
class AlterOffsetsRequest:
    group: str = ""
    topics: Sequence[NewStarts] = ()


@dataclass(slots=True)
class AlteredPartition:
    index: Int32 = 0
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class AlteredTopic:
    name: str = ""
    topic_id: Uuid = NO_UUID
    partitions: Sequence[AlteredPartition] = ()


@dataclass(slots=True)
class AlterOffsetsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    topics: Sequence[AlteredTopic] = ()


@dataclass(slots=True)
class TopicOfShareOffsets:
    name: str = ""


@dataclass(slots=True)
class DeleteOffsetsRequest:
    group: str = ""
    topics: Sequence[TopicOfShareOffsets] = ()


@dataclass(slots=True)
class DeletedStarts:
    name: str = ""
    topic_id: Uuid = NO_UUID
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class DeleteOffsetsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    topics: Sequence[DeletedStarts] = ()
