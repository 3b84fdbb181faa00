"""The workloads that every system runs."""

from dataclasses import dataclass, replace
from typing import Final

KEYS: Final = 10_000
SUBSCRIPTION: Final = "bench"
KAFKA_PRODUCERS: Final = 30
"""Each of Kafka's producers has a connection and a thread, and more would be the limit."""


@dataclass(frozen=True, slots=True)
class Workload:
    """A load from producers, and from `consumers` consumers on each of `subscriptions`.

    The producers together keep `window` messages unconfirmed or, if `rate` is set, send that many
    per second. With several topics, each has one producer and all the subscriptions.
    """

    name: str
    title: str
    size_bytes: int = 1_024
    topics: int = 1
    partitions: int = 1
    producers: int = 1
    window: int = 5_000
    rate: int = 0
    has_batches: bool = True
    """Whether a producer collects messages into batches."""
    kafka_batch_bytes: int = 128 << 10
    """The `batch.size` of a Kafka producer that collects messages."""
    subscriptions: int = 0
    consumers: int = 1
    acknowledges_each: bool = False
    """Whether consumers acknowledge each message, or else cumulatively."""
    keeps_key_order: bool = False
    """Whether the consumers of a subscription share it as Key_Shared."""
    max_unconsumed: int = 20_000
    """Producers pause this many messages ahead, so that they cannot take the consumers' CPU."""
    drained: bool = False
    """Whether the consumer starts only after the producer has stopped."""
    skipped_clients: tuple[str, ...] = ()

    @property
    def has_latencies(self) -> bool:
        """Whether latencies mean more than the length of the producers' own queue."""
        return bool(self.rate) or self.window <= self.producers

    @property
    def has_keys(self) -> bool:
        """Whether messages cycle through `KEYS` keys."""
        return self.partitions > 1 or self.keeps_key_order

    def topic_names(self, prefix: str) -> list[str]:
        return [prefix, *(f"{prefix}-{number}" for number in range(1, self.topics))]

    def for_client(self, client: str) -> Workload:
        if client == "kafka" and self.producers > KAFKA_PRODUCERS:
            return replace(self, producers=KAFKA_PRODUCERS, window=KAFKA_PRODUCERS)
        return self


_ALL: Final = (
    Workload("publish", "full batches"),
    Workload("publish-100b", "full batches of 100 B", size_bytes=100),
    Workload("consume", "publish and consume", subscriptions=1),
    Workload("drain", "drain a backlog", subscriptions=1, drained=True),
    Workload("16-partitions", "16 keyed partitions", partitions=16, skipped_clients=("rabbitmq",)),
    Workload(
        "100-partitions", "100 keyed partitions", partitions=100, skipped_clients=("rabbitmq",)
    ),
    Workload(
        "small-batches",
        "100 partitions in batches of four",
        partitions=100,
        kafka_batch_bytes=4_600,
        skipped_clients=("magnetar", "pulsar", "rabbitmq"),
    ),
    Workload(
        "100-producers",
        "producers that await each send",
        producers=100,
        window=100,
        has_batches=False,
    ),
    Workload("one-at-a-time", "one message at a time", window=1, has_batches=False),
    Workload("paced", "1,000 per second", rate=1_000, has_batches=False, subscriptions=1),
    Workload(
        "paced-partitions",
        "10,000 per second on 10 keyed partitions",
        partitions=10,
        rate=10_000,
        subscriptions=1,
        skipped_clients=("kafka", "rabbitmq"),
    ),
    Workload(
        "1000-topics",
        "1,000 topics with two messages per second each",
        topics=1_000,
        producers=1_000,
        rate=2_000,
        has_batches=False,
        skipped_clients=("kafka", "rabbitmq"),
    ),
    Workload(
        "work-queue",
        "work queue of 32 consumers",
        window=1_000,
        has_batches=False,
        subscriptions=1,
        consumers=32,
        acknowledges_each=True,
        max_unconsumed=5_000,
        skipped_clients=("kafka",),
    ),
    Workload(
        "key-shared",
        "Key_Shared with 32 consumers",
        window=1_000,
        has_batches=False,
        subscriptions=1,
        consumers=32,
        acknowledges_each=True,
        keeps_key_order=True,
        max_unconsumed=5_000,
        skipped_clients=("kafka", "rabbitmq"),
    ),
    Workload(
        "fan-out",
        "fan-out to 100 subscriptions",
        window=100,
        has_batches=False,
        subscriptions=100,
        acknowledges_each=True,
        max_unconsumed=200,
        skipped_clients=("kafka", "rabbitmq"),
    ),
    Workload(
        "slow-fan-out",
        "fan-out to 100 subscriptions at 50 per second",
        window=100,
        rate=50,
        has_batches=False,
        subscriptions=100,
        acknowledges_each=True,
        max_unconsumed=200,
        skipped_clients=("kafka", "rabbitmq"),
    ),
    Workload(
        "100-topics",
        "single messages on 100 topics with three subscriptions each",
        topics=100,
        producers=100,
        window=100,
        has_batches=False,
        subscriptions=3,
        acknowledges_each=True,
        max_unconsumed=1_000,
        skipped_clients=("kafka", "rabbitmq"),
    ),
)
WORKLOADS: Final = {workload.name: workload for workload in _ALL}
