"""The messages that describe producers and log directories, and list what has configs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import Bool, Int8, Int16, Int32, Int64, Versions
from broker.protocols.kafka.messages.maintenance import TopicPartitions


@dataclass(slots=True)
class DescribeProducersRequest:
    topics: Sequence[TopicPartitions] = ()


@dataclass(slots=True)
class ActiveProducer:
    producer_id: Int64 = -1
    epoch: Int32 = -1
    last_sequence: Int32 = -1
    last_timestamp_ms: Int64 = -1
    coordinator_epoch: Int32 = -1
    transaction_start: Int64 = -1


@dataclass(slots=True)
class PartitionProducers:
    index: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    producers: Sequence[ActiveProducer] = ()


@dataclass(slots=True)
class TopicProducers:
    name: str = ""
    partitions: Sequence[PartitionProducers] = ()


@dataclass(slots=True)
class DescribeProducersResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[TopicProducers] = ()


@dataclass(slots=True)
class DescribeLogDirsRequest:
    topics: Sequence[TopicPartitions] | None = None


@dataclass(slots=True)
class PartitionSize:
    index: Int32 = 0
    size_bytes: Int64 = 0
    offset_lag: Int64 = 0
    is_future: Bool = False


@dataclass(slots=True)
class TopicSizes:
    name: str = ""
    partitions: Sequence[PartitionSize] = ()


@dataclass(slots=True)
class LogDir:
    error: Int16 = 0
    path: str = ""
    topics: Sequence[TopicSizes] = ()
    total_bytes: Annotated[Int64, Versions(4)] = -1
    usable_bytes: Annotated[Int64, Versions(4)] = -1
    is_cordoned: Annotated[Bool, Versions(5)] = False


@dataclass(slots=True)
class DescribeLogDirsResponse:
    throttle_ms: Int32 = 0
    error: Annotated[Int16, Versions(3)] = 0
    directories: Sequence[LogDir] = ()


@dataclass(slots=True)
class ListConfigResourcesRequest:
    kinds: Annotated[Sequence[Int8], Versions(1)] = ()


@dataclass(slots=True)
class ConfigResource:
    name: str = ""
    kind: Annotated[Int8, Versions(1)] = 0


@dataclass(slots=True)
class ListConfigResourcesResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    resources: Sequence[ConfigResource] = ()
