"""The messages of connecting, logging in and finding brokers."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import (
    NO_UUID,
    NOT_PROVIDED,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    Uuid,
    Versions,
)


@dataclass(slots=True)
class ApiVersionsRequest:
    client_name: Annotated[str, Versions(3)] = ""
    client_version: Annotated[str, Versions(3)] = ""


@dataclass(slots=True)
class ApiRange:
    key: Int16 = 0
    min_version: Int16 = 0
    max_version: Int16 = 0


@dataclass(slots=True)
class ApiVersionsResponse:
    error: Int16 = 0
    apis: Sequence[ApiRange] = ()
    throttle_ms: Annotated[Int32, Versions(1)] = 0


@dataclass(slots=True)
class SaslHandshakeRequest:
    mechanism: str = ""


@dataclass(slots=True)
class SaslHandshakeResponse:
    error: Int16 = 0
    mechanisms: Sequence[str] = ()


@dataclass(slots=True)
class SaslAuthenticateRequest:
    token: bytes = b""


@dataclass(slots=True)
class SaslAuthenticateResponse:
    error: Int16 = 0
    message: str | None = None
    token: bytes = b""
    session_lifetime_ms: Annotated[Int64, Versions(1)] = 0


@dataclass(slots=True)
class WantedTopic:
    topic_id: Annotated[Uuid, Versions(10)] = NO_UUID
    name: str | None = None


@dataclass(slots=True)
class MetadataRequest:
    topics: Sequence[WantedTopic] | None = None
    may_create: Annotated[Bool, Versions(4)] = True
    with_cluster_operations: Annotated[Bool, Versions(8, 10)] = False
    with_topic_operations: Annotated[Bool, Versions(8)] = False


@dataclass(slots=True)
class Node:
    node_id: Int32 = -1
    host: str = ""
    port: Int32 = -1
    rack: Annotated[str | None, Versions(1)] = None


@dataclass(slots=True)
class PartitionMetadata:
    error: Int16 = 0
    index: Int32 = 0
    leader: Int32 = -1
    leader_epoch: Annotated[Int32, Versions(7)] = -1
    replicas: Sequence[Int32] = ()
    in_sync_replicas: Sequence[Int32] = ()
    offline_replicas: Annotated[Sequence[Int32], Versions(5)] = ()


@dataclass(slots=True)
class TopicMetadata:
    error: Int16 = 0
    name: str | None = None
    topic_id: Annotated[Uuid, Versions(10)] = NO_UUID
    is_internal: Annotated[Bool, Versions(1)] = False
    partitions: Sequence[PartitionMetadata] = ()
    operations: Annotated[Int32, Versions(8)] = NOT_PROVIDED


@dataclass(slots=True)
class MetadataResponse:
    throttle_ms: Annotated[Int32, Versions(3)] = 0
    brokers: Sequence[Node] = ()
    cluster_id: Annotated[str | None, Versions(2)] = None
    controller: Annotated[Int32, Versions(1)] = -1
    topics: Sequence[TopicMetadata] = ()
    operations: Annotated[Int32, Versions(8, 10)] = NOT_PROVIDED


@dataclass(slots=True)
class DescribeClusterRequest:
    with_operations: Bool = False
    endpoint_type: Annotated[Int8, Versions(1)] = 1
    with_fenced: Annotated[Bool, Versions(2)] = False


@dataclass(slots=True)
class ClusterNode:
    node_id: Int32 = -1
    host: str = ""
    port: Int32 = -1
    rack: str | None = None
    is_fenced: Annotated[Bool, Versions(2)] = False


@dataclass(slots=True)
class DescribeClusterResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    endpoint_type: Annotated[Int8, Versions(1)] = 1
    cluster_id: str = ""
    controller: Int32 = -1
    brokers: Sequence[ClusterNode] = ()
    operations: Int32 = NOT_PROVIDED


@dataclass(slots=True)
class TopicToDescribe:
    name: str = ""


@dataclass(slots=True)
class PartitionCursor:
    name: str = ""
    index: Int32 = 0


@dataclass(slots=True)
class DescribeTopicPartitionsRequest:
    topics: Sequence[TopicToDescribe] = ()
    max_partitions: Int32 = 2_000
    cursor: PartitionCursor | None = None


@dataclass(slots=True)
class DescribedPartition:
    error: Int16 = 0
    index: Int32 = 0
    leader: Int32 = -1
    leader_epoch: Int32 = -1
    replicas: Sequence[Int32] = ()
    in_sync_replicas: Sequence[Int32] = ()
    eligible_replicas: Sequence[Int32] | None = ()
    last_eligible_replicas: Sequence[Int32] | None = ()
    offline_replicas: Sequence[Int32] = ()


@dataclass(slots=True)
class DescribedTopic:
    error: Int16 = 0
    name: str | None = None
    topic_id: Uuid = NO_UUID
    is_internal: Bool = False
    partitions: Sequence[DescribedPartition] = ()
    operations: Int32 = NOT_PROVIDED


@dataclass(slots=True)
class DescribeTopicPartitionsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[DescribedTopic] = ()
    next_cursor: PartitionCursor | None = None


@dataclass(slots=True)
class FindCoordinatorRequest:
    key: Annotated[str, Versions(0, 3)] = ""
    key_type: Annotated[Int8, Versions(1)] = 0
    keys: Annotated[Sequence[str], Versions(4)] = ()


@dataclass(slots=True)
class FoundCoordinator:
    key: str = ""
    node_id: Int32 = -1
    host: str = ""
    port: Int32 = -1
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class FindCoordinatorResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    error: Annotated[Int16, Versions(0, 3)] = 0
    message: Annotated[str | None, Versions(1, 3)] = None
    node_id: Annotated[Int32, Versions(0, 3)] = -1
    host: Annotated[str, Versions(0, 3)] = ""
    port: Annotated[Int32, Versions(0, 3)] = -1
    coordinators: Annotated[Sequence[FoundCoordinator], Versions(4)] = ()
