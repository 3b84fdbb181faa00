"""The calls to Kafka or to Magnetar's Kafka port, with confluent-kafka."""

import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, NamedTuple, override

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
    admin,
)

from magnetar.cli.from_kafka.comparison import Record
from magnetar.cli.from_kafka.configs import Config
from magnetar.errors import MagnetarError

TIMEOUT_S: Final = 60
CONNECT_ATTEMPTS: Final = 15
_READING: Final = {
    "allow.auto.create.topics": False,
    "auto.offset.reset": "error",
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "fetch.queue.backoff.ms": 10,
    "fetch.wait.max.ms": 10,
    "isolation.level": "read_committed",
}


class Partition(NamedTuple):
    """A partition, which has the same name on both sides."""

    topic: str
    number: int

    @override
    def __str__(self) -> str:
        return f"partition {self.number} of {self.topic}"


class Topic(NamedTuple):
    """What a cluster says about a topic."""

    id: str
    partitions: int
    configs: dict[str, Config]


class Bounds(NamedTuple):
    """A partition's offsets. `stable` is below `end` while a transaction is open."""

    start: int
    stable: int
    end: int


class Commit(NamedTuple):
    """A group's offset, and the text that its consumer has stored with it."""

    offset: int
    metadata: str = ""


class Cluster:
    """One side of a move. A call that fails raises MagnetarError."""

    def __init__(self, name: str, servers: str, settings: Mapping[str, str]) -> None:
        self.name = name
        self._connection_error: KafkaError | None = None
        common: dict[str, Any] = {"log_level": 0, **settings, "bootstrap.servers": servers}
        with self._trying(f"connect to {servers}"):
            reporting: dict[str, Any] = {**common, "error_cb": self._note_error}
            self._admin: Any = admin.AdminClient(reporting)
            self.id = self._connect()
            self._consumer: Any = Consumer({"group.id": "magnetar-from-kafka"} | common | _READING)

    def close(self) -> None:
        """Close the consumer."""
        self._consumer.close()
        del self._admin  # its callback refers to this object

    def _note_error(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:
            self._connection_error = error

    def _connect(self) -> str:
        for _ in range(CONNECT_ATTEMPTS):
            try:
                return str(self._admin.describe_cluster(request_timeout=2).result().cluster_id)
            except KafkaException as error:
                self._admin.poll(0)
                reason = self._connection_error or error.args[0]
                if reason.code() in (KafkaError._AUTHENTICATION, KafkaError._SSL):
                    break
        raise KafkaException(reason)

    @contextmanager
    def _trying(self, action: str) -> Iterator[None]:
        try:
            yield
        except KafkaException as error:
            raise MagnetarError(f"{self.name}: cannot {action}: {error.args[0].str()}") from None

    def topic(self, name: str) -> Topic | None:
        """Describe a topic, if it exists."""
        with self._trying(f"describe the topic {name}"):
            described = self._admin.describe_topics(TopicCollection([name]))[name]
            if _failed_with(described, KafkaError.UNKNOWN_TOPIC_OR_PART):
                return None
            topic = described.result()
            resource = admin.ConfigResource(admin.ResourceType.TOPIC, name)
            entries = self._admin.describe_configs([resource])[resource].result()
        own = admin.ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        configs = {
            key: Config(entry.value, is_own=entry.source == own)
            for key, entry in entries.items()
            if entry.value is not None
        }
        return Topic(str(topic.topic_id), len(topic.partitions), configs)

    def create(
        self, name: str, partitions: int, configs: Mapping[str, str], *, dry_run: bool = False
    ) -> None:
        """Create a topic."""
        topic = admin.NewTopic(name, partitions, config=dict(configs))
        with self._trying(f"create the topic {name}"):
            self._admin.create_topics([topic], validate_only=dry_run)[name].result()

    def configure(self, name: str, configs: Mapping[str, str], *, dry_run: bool = False) -> None:
        """Set some of a topic's configs."""
        entries = [
            admin.ConfigEntry(key, value, incremental_operation=admin.AlterConfigOpType.SET)
            for key, value in configs.items()
        ]
        resource = admin.ConfigResource(admin.ResourceType.TOPIC, name, incremental_configs=entries)
        with self._trying(f"set the configs of {name}"):
            results = self._admin.incremental_alter_configs([resource], validate_only=dry_run)
            results[resource].result()

    def bounds(self, partitions: list[Partition]) -> dict[Partition, Bounds]:
        """Return the offsets of partitions."""
        keys = [TopicPartition(*partition) for partition in partitions]

        def offsets(spec: Any, level: IsolationLevel) -> list[int]:
            results = self._admin.list_offsets(dict.fromkeys(keys, spec), isolation_level=level)
            return [results[key].result().offset for key in keys]

        specs: Any = admin.OffsetSpec
        with self._trying("list the offsets of the partitions"):
            starts = offsets(specs.earliest(), IsolationLevel.READ_UNCOMMITTED)
            ends = offsets(specs.latest(), IsolationLevel.READ_UNCOMMITTED)
            stable = offsets(specs.latest(), IsolationLevel.READ_COMMITTED)
        return dict(zip(partitions, map(Bounds, starts, stable, ends, strict=False), strict=True))

    def read(self, partition: Partition, start: int, end: int) -> Iterator[Record]:
        """Yield the committed records between two offsets. This ends any earlier read."""
        if start >= end:
            return
        with self._trying(f"read {partition}"):
            self._consumer.assign([TopicPartition(*partition, start)])
            deadline_s = time.monotonic() + TIMEOUT_S
            while time.monotonic() < deadline_s:
                if (message := self._consumer.poll(1)) is None:
                    continue
                error = message.error()
                if error and error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED:
                    continue  # librdkafka demands a group, but reading does not use it
                if error and error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)
                if (offset := message.offset()) >= end:
                    return
                if not error:
                    content = message.key(), message.value(), message.headers() or []
                    yield Record(offset, message.timestamp()[1], *content)
                    if offset + 1 == end:
                        return
                    deadline_s = time.monotonic() + TIMEOUT_S
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))

    def groups(self) -> list[str]:
        """List the consumer groups of all brokers."""
        with self._trying("list the groups"):
            listed = self._admin.list_consumer_groups().result()
            if listed.errors:
                raise KafkaException(listed.errors[0])
        return sorted(group.group_id for group in listed.valid)

    def members(self, group: str) -> list[set[str]]:
        """Return the topics that are assigned to each member of a group."""
        with self._trying(f"describe the group {group}"):
            described = self._admin.describe_consumer_groups([group])[group]
            if _failed_with(described, KafkaError.GROUP_ID_NOT_FOUND):
                return []
            return [
                {partition.topic for partition in member.assignment.topic_partitions}
                for member in described.result().members
            ]

    def commits(self, group: str) -> dict[Partition, Commit]:
        """Return a group's offsets."""
        with self._trying(f"read the offsets of the group {group}"):
            results = self._admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
            return {
                Partition(found.topic, found.partition): Commit(found.offset, found.metadata or "")
                for found in _succeeded(results[group].result().topic_partitions)
                if found.offset >= 0
            }

    def commit(self, group: str, commits: Mapping[Partition, Commit]) -> None:
        """Set the offsets of a group that has no members."""
        offsets = [TopicPartition(*partition, *commit) for partition, commit in commits.items()]
        request = ConsumerGroupTopicPartitions(group, offsets)
        with self._trying(f"set the offsets of the group {group}"):
            results = self._admin.alter_consumer_group_offsets([request])
            _succeeded(results[group].result().topic_partitions)


def _failed_with(future: Any, code: int) -> bool:
    error = future.exception()
    return isinstance(error, KafkaException) and error.args[0].code() == code


def _succeeded(partitions: Iterable[Any]) -> Iterable[Any]:
    for partition in partitions:
        if partition.error:
            raise KafkaException(partition.error)
    return partitions
