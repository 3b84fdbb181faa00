"""The messages that write, read and delete records."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import Int8, Int16, Int32, Int64, Records, Versions


@dataclass(slots=True)
class InitProducerIdRequest:
    transactional_id: str | None = None
    transaction_timeout_ms: Int32 = 0
    producer_id: Annotated[Int64, Versions(3)] = -1
    producer_epoch: Annotated[Int16, Versions(3)] = -1


@dataclass(slots=True)
class InitProducerIdResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1


@dataclass(slots=True)
class ProducePartition:
    index: Int32 = 0
    records: Records = b""


@dataclass(slots=True)
class ProduceTopic:
    name: str = ""
    partitions: Sequence[ProducePartition] = ()


@dataclass(slots=True)
class ProduceRequest:
    transactional_id: Annotated[str | None, Versions(3)] = None
    acks: Int16 = -1
    timeout_ms: Int32 = 0
    topics: Sequence[ProduceTopic] = ()


@dataclass(slots=True)
class RecordError:
    index: Int32 = 0
    message: str | None = None


@dataclass(slots=True)
class ProducedPartition:
    index: Int32 = 0
    error: Int16 = 0
    base_offset: Int64 = -1
    append_time_ms: Annotated[Int64, Versions(2)] = -1
    start_offset: Annotated[Int64, Versions(5)] = -1
    record_errors: Annotated[Sequence[RecordError], Versions(8)] = ()
    message: Annotated[str | None, Versions(8)] = None


@dataclass(slots=True)
class ProducedTopic:
    name: str = ""
    partitions: Sequence[ProducedPartition] = ()


@dataclass(slots=True)
class ProduceResponse:
    topics: Sequence[ProducedTopic] = ()
    throttle_ms: Annotated[Int32, Versions(1)] = 0


@dataclass(slots=True)
class FetchPartition:
    index: Int32 = 0
    leader_epoch: Annotated[Int32, Versions(9)] = -1
    offset: Int64 = 0
    last_fetched_epoch: Annotated[Int32, Versions(12)] = -1
    start_offset: Annotated[Int64, Versions(5)] = -1
    max_bytes: Int32 = 0


@dataclass(slots=True)
class FetchTopic:
    name: str = ""
    partitions: Sequence[FetchPartition] = ()


@dataclass(slots=True)
class TopicPartitions:
    name: str = ""
    indexes: Sequence[Int32] = ()


@dataclass(slots=True)
class FetchRequest:
    replica_id: Int32 = -1
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 0
    isolation_level: Int8 = 0
    session_id: Annotated[Int32, Versions(7)] = 0
    session_epoch: Annotated[Int32, Versions(7)] = -1
    topics: Sequence[FetchTopic] = ()
    forgotten: Annotated[Sequence[TopicPartitions], Versions(7)] = ()
    rack: Annotated[str, Versions(11)] = ""


@dataclass(slots=True)
class AbortedTransaction:
    producer_id: Int64 = 0
    first_offset: Int64 = 0


@dataclass(slots=True)
class FetchedPartition:
    index: Int32 = 0
    error: Int16 = 0
    high_watermark: Int64 = -1
    last_stable_offset: Int64 = -1
    start_offset: Annotated[Int64, Versions(5)] = -1
    aborted: Sequence[AbortedTransaction] = ()
    preferred_replica: Annotated[Int32, Versions(11)] = -1
    records: Records = b""


@dataclass(slots=True)
class FetchedTopic:
    name: str = ""
    partitions: Sequence[FetchedPartition] = ()


@dataclass(slots=True)
class FetchResponse:
    throttle_ms: Int32 = 0
    error: Annotated[Int16, Versions(7)] = 0
    session_id: Annotated[Int32, Versions(7)] = 0
    topics: Sequence[FetchedTopic] = ()


@dataclass(slots=True)
class ListPartition:
    index: Int32 = 0
    leader_epoch: Annotated[Int32, Versions(4)] = -1
    timestamp_ms: Int64 = 0


@dataclass(slots=True)
class ListTopic:
    name: str = ""
    partitions: Sequence[ListPartition] = ()


@dataclass(slots=True)
class ListOffsetsRequest:
    replica_id: Int32 = -1
    isolation_level: Annotated[Int8, Versions(2)] = 0
    topics: Sequence[ListTopic] = ()
    timeout_ms: Annotated[Int32, Versions(10)] = 0


@dataclass(slots=True)
class ListedPartition:
    index: Int32 = 0
    error: Int16 = 0
    timestamp_ms: Int64 = -1
    offset: Int64 = -1
    leader_epoch: Annotated[Int32, Versions(4)] = -1


@dataclass(slots=True)
class ListedTopic:
    name: str = ""
    partitions: Sequence[ListedPartition] = ()


@dataclass(slots=True)
class ListOffsetsResponse:
    throttle_ms: Annotated[Int32, Versions(2)] = 0
    topics: Sequence[ListedTopic] = ()


@dataclass(slots=True)
class TrimPartition:
    index: Int32 = 0
    offset: Int64 = 0


@dataclass(slots=True)
class TrimTopic:
    name: str = ""
    partitions: Sequence[TrimPartition] = ()


@dataclass(slots=True)
class DeleteRecordsRequest:
    topics: Sequence[TrimTopic] = ()
    timeout_ms: Int32 = 0


@dataclass(slots=True)
class TrimmedPartition:
    index: Int32 = 0
    start_offset: Int64 = -1
    error: Int16 = 0


@dataclass(slots=True)
class TrimmedTopic:
    name: str = ""
    partitions: Sequence[TrimmedPartition] = ()


@dataclass(slots=True)
class DeleteRecordsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[TrimmedTopic] = ()
