"""The messages of transactional producers, and of the tools that inspect them."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import Bool, Int16, Int32, Int64, Versions
from broker.protocols.kafka.messages.commits import TopicResult
from broker.protocols.kafka.messages.records import TopicPartitions


@dataclass(slots=True)
class AddPartitionsToTxnRequest:
    transactional_id: str = ""
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    topics: Sequence[TopicPartitions] = ()


@dataclass(slots=True)
class PartitionsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[TopicResult] = ()


@dataclass(slots=True)
class AddOffsetsToTxnRequest:
    transactional_id: str = ""
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    group: str = ""


@dataclass(slots=True)
class EndTxnRequest:
    transactional_id: str = ""
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    commits: Bool = False


@dataclass(slots=True)
class TxnResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0


@dataclass(slots=True)
class TxnCommitPartition:
    index: Int32 = 0
    offset: Int64 = 0
    leader_epoch: Annotated[Int32, Versions(2)] = -1
    metadata: str | None = None


@dataclass(slots=True)
class TxnCommitTopic:
    name: str = ""
    partitions: Sequence[TxnCommitPartition] = ()


@dataclass(slots=True)
class TxnOffsetCommitRequest:
    transactional_id: str = ""
    group: str = ""
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    generation: Annotated[Int32, Versions(3)] = -1
    member_id: Annotated[str, Versions(3)] = ""
    instance_id: Annotated[str | None, Versions(3)] = None
    topics: Sequence[TxnCommitTopic] = ()


@dataclass(slots=True)
class DescribeTransactionsRequest:
    transactional_ids: Sequence[str] = ()


@dataclass(slots=True)
class DescribedTransaction:
    error: Int16 = 0
    transactional_id: str = ""
    state: str = ""
    timeout_ms: Int32 = 0
    begun_ms: Int64 = -1
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    topics: Sequence[TopicPartitions] = ()


@dataclass(slots=True)
class DescribeTransactionsResponse:
    throttle_ms: Int32 = 0
    transactions: Sequence[DescribedTransaction] = ()


@dataclass(slots=True)
class ListTransactionsRequest:
    states: Sequence[str] = ()
    producer_ids: Sequence[Int64] = ()
    min_duration_ms: Annotated[Int64, Versions(1)] = -1


@dataclass(slots=True)
class ListedTransaction:
    transactional_id: str = ""
    producer_id: Int64 = -1
    state: str = ""


@dataclass(slots=True)
class ListTransactionsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    unknown_states: Sequence[str] = ()
    transactions: Sequence[ListedTransaction] = ()
