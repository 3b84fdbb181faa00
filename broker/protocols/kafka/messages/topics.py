"""The messages that administer topics and their configs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import NO_UUID, Bool, Int8, Int16, Int32, Uuid, Versions


@dataclass(slots=True)
class Config:
    name: str = ""
    value: str | None = None


@dataclass(slots=True)
class Replicas:
    index: Int32 = 0
    brokers: Sequence[Int32] = ()


@dataclass(slots=True)
class NewTopic:
    name: str = ""
    partitions: Int32 = -1
    replication_factor: Int16 = -1
    replicas: Sequence[Replicas] = ()
    configs: Sequence[Config] = ()


@dataclass(slots=True)
class CreateTopicsRequest:
    topics: Sequence[NewTopic] = ()
    timeout_ms: Int32 = 0
    validate_only: Bool = False


@dataclass(slots=True)
class CreatedConfig:
    name: str = ""
    value: str | None = None
    read_only: Bool = False
    source: Int8 = 0
    is_sensitive: Bool = False


@dataclass(slots=True)
class CreatedTopic:
    name: str = ""
    topic_id: Annotated[Uuid, Versions(7)] = NO_UUID
    error: Int16 = 0
    message: str | None = None
    partitions: Annotated[Int32, Versions(5)] = -1
    replication_factor: Annotated[Int16, Versions(5)] = -1
    configs: Annotated[Sequence[CreatedConfig], Versions(5)] = ()


@dataclass(slots=True)
class CreateTopicsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[CreatedTopic] = ()


@dataclass(slots=True)
class TopicToDelete:
    name: str | None = None
    topic_id: Uuid = NO_UUID


@dataclass(slots=True)
class DeleteTopicsRequest:
    topics: Annotated[Sequence[TopicToDelete], Versions(6)] = ()
    names: Annotated[Sequence[str], Versions(0, 5)] = ()
    timeout_ms: Int32 = 0


@dataclass(slots=True)
class DeletedTopic:
    name: str | None = None
    topic_id: Annotated[Uuid, Versions(6)] = NO_UUID
    error: Int16 = 0
    message: Annotated[str | None, Versions(5)] = None


@dataclass(slots=True)
class DeleteTopicsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[DeletedTopic] = ()


@dataclass(slots=True)
class NewReplicas:
    brokers: Sequence[Int32] = ()


@dataclass(slots=True)
class Growth:
    name: str = ""
    partitions: Int32 = 0
    replicas: Sequence[NewReplicas] | None = None


@dataclass(slots=True)
class CreatePartitionsRequest:
    topics: Sequence[Growth] = ()
    timeout_ms: Int32 = 0
    validate_only: Bool = False


@dataclass(slots=True)
class GrownTopic:
    name: str = ""
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class CreatePartitionsResponse:
    throttle_ms: Int32 = 0
    topics: Sequence[GrownTopic] = ()


@dataclass(slots=True)
class WantedConfigs:
    kind: Int8 = 0
    name: str = ""
    keys: Sequence[str] | None = None


@dataclass(slots=True)
class DescribeConfigsRequest:
    resources: Sequence[WantedConfigs] = ()
    with_synonyms: Bool = False
    with_documentation: Annotated[Bool, Versions(3)] = False


@dataclass(slots=True)
class Synonym:
    name: str = ""
    value: str | None = None
    source: Int8 = 0


@dataclass(slots=True)
class DescribedConfig:
    name: str = ""
    value: str | None = None
    read_only: Bool = False
    source: Int8 = 0
    is_sensitive: Bool = False
    synonyms: Sequence[Synonym] = ()
    config_type: Annotated[Int8, Versions(3)] = 0
    documentation: Annotated[str | None, Versions(3)] = None


@dataclass(slots=True)
class DescribedResource:
    error: Int16 = 0
    message: str | None = None
    kind: Int8 = 0
    name: str = ""
    configs: Sequence[DescribedConfig] = ()


@dataclass(slots=True)
class DescribeConfigsResponse:
    throttle_ms: Int32 = 0
    resources: Sequence[DescribedResource] = ()


@dataclass(slots=True)
class NewConfigs:
    kind: Int8 = 0
    name: str = ""
    configs: Sequence[Config] = ()


@dataclass(slots=True)
class AlterConfigsRequest:
    resources: Sequence[NewConfigs] = ()
    validate_only: Bool = False


@dataclass(slots=True)
class ConfigChange:
    name: str = ""
    operation: Int8 = 0
    value: str | None = None


@dataclass(slots=True)
class ConfigChanges:
    kind: Int8 = 0
    name: str = ""
    changes: Sequence[ConfigChange] = ()


@dataclass(slots=True)
class IncrementalAlterConfigsRequest:
    resources: Sequence[ConfigChanges] = ()
    validate_only: Bool = False


@dataclass(slots=True)
class AlteredResource:
    error: Int16 = 0
    message: str | None = None
    kind: Int8 = 0
    name: str = ""


@dataclass(slots=True)
class AlterConfigsResponse:
    throttle_ms: Int32 = 0
    resources: Sequence[AlteredResource] = ()
