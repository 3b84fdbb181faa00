"""The messages about replicas that Kafka's tools send."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import Bool, Int8, Int16, Int32, Versions


@dataclass(slots=True)
class TopicPartitions:
    name: str = ""
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class ElectLeadersRequest:
    kind: Annotated[Int8, Versions(1)] = 0
    topics: Sequence[TopicPartitions] | None = None
    timeout_ms: Int32 = 0


@dataclass(slots=True)
class PartitionResult:
    index: Int32 = 0
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class TopicResults:
    name: str = ""
    partitions: Sequence[PartitionResult] = ()


@dataclass(slots=True)
class ElectLeadersResponse:
    throttle_ms: Int32 = 0
    error: Annotated[Int16, Versions(1)] = 0
    topics: Sequence[TopicResults] = ()


@dataclass(slots=True)
class ListPartitionReassignmentsRequest:
    timeout_ms: Int32 = 0
    topics: Sequence[TopicPartitions] | None = None


@dataclass(slots=True)
class Reassignment:
    index: Int32 = 0
    replicas: Sequence[Int32] = ()
    adding: Sequence[Int32] = ()
    removing: Sequence[Int32] = ()


@dataclass(slots=True)
class ReassignedTopic:
    name: str = ""
    partitions: Sequence[Reassignment] = ()


@dataclass(slots=True)
class ListPartitionReassignmentsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    topics: Sequence[ReassignedTopic] = ()


@dataclass(slots=True)
class NewAssignment:
    index: Int32 = 0
    replicas: Sequence[Int32] | None = None


@dataclass(slots=True)
class NewAssignments:
    name: str = ""
    partitions: Sequence[NewAssignment] = ()


@dataclass(slots=True)
class AlterPartitionReassignmentsRequest:
    timeout_ms: Int32 = 0
    may_change_factor: Annotated[Bool, Versions(1)] = True
    topics: Sequence[NewAssignments] = ()


@dataclass(slots=True)
class AlterPartitionReassignmentsResponse:
    throttle_ms: Int32 = 0
    may_change_factor: Annotated[Bool, Versions(1)] = True
    error: Int16 = 0
    message: str | None = None
    topics: Sequence[TopicResults] = ()
