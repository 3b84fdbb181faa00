"""The messages of groups whose partitions the coordinator assigns (`group.protocol=consumer`)."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated

from broker.protocols.kafka.codec import (
    NO_UUID,
    NOT_PROVIDED,
    Bool,
    Int16,
    Int32,
    Uuid,
    Versions,
)


@dataclass(slots=True)
class Partitions:
    topic_id: Uuid = NO_UUID
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class ConsumerGroupHeartbeatRequest:
    """A field that is null, or -1, has not changed since the member's last heartbeat."""

    group: str = ""
    member_id: str = ""
    epoch: Int32 = 0
    instance_id: str | None = None
    rack: str | None = None
    rebalance_timeout_ms: Int32 = -1
    topics: Sequence[str] | None = None
    pattern: Annotated[str | None, Versions(1)] = None
    assignor: str | None = None
    owned: Sequence[Partitions] | None = None


@dataclass(slots=True)
class NewAssignment:
    topics: Sequence[Partitions] = ()


@dataclass(slots=True)
class ConsumerGroupHeartbeatResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    member_id: str | None = None
    epoch: Int32 = 0
    interval_ms: Int32 = 0
    assignment: NewAssignment | None = None


@dataclass(slots=True)
class ConsumerGroupDescribeRequest:
    groups: Sequence[str] = ()
    with_operations: Bool = False


@dataclass(slots=True)
class NamedPartitions:
    topic_id: Uuid = NO_UUID
    name: str = ""
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class NamedAssignment:
    topics: Sequence[NamedPartitions] = ()


@dataclass(slots=True)
class DescribedConsumer:
    member_id: str = ""
    instance_id: str | None = None
    rack: str | None = None
    epoch: Int32 = 0
    client_id: str = ""
    host: str = ""
    topics: Sequence[str] = ()
    pattern: str | None = None
    assignment: NamedAssignment = field(default_factory=NamedAssignment)
    target: NamedAssignment = field(default_factory=NamedAssignment)


@dataclass(slots=True)
class DescribedConsumerGroup:
    error: Int16 = 0
    message: str | None = None
    group: str = ""
    state: str = ""
    epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor: str = ""
    members: Sequence[DescribedConsumer] = ()
    operations: Int32 = NOT_PROVIDED


@dataclass(slots=True)
class ConsumerGroupDescribeResponse:
    throttle_ms: Int32 = 0
    groups: Sequence[DescribedConsumerGroup] = ()
