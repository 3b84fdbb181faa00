"""Samples a broker's rates, latency, backlog and storage, and keeps the last hour in memory."""

from collections import deque
from collections.abc import Callable, Iterable
from operator import add, sub
from typing import Final, NamedTuple

from broker.access.connections import ConnectionRegister
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.service.monitoring.inventory import TopicInventory
from broker.service.monitoring.lags import BACKLOGS_PER_TURN
from broker.service.monitoring.orphans import Orphans
from broker.service.monitoring.topic_history import TopicHistories
from broker.topic.meters import Meters
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory
from serverlib.histogram import SECONDS
from serverlib.in_turns import in_turns

INTERVAL_MS: Final = 5_000
KEPT_MS: Final = 3_600_000
_NO_COUNTS: Final = (0,) * (len(SECONDS) + 3)


class BrokerSample(NamedTuple):
    """The figures of one interval. Backlog and storage include the inventory's unloaded topics."""

    time_ms: int
    """The end of the interval. It is a multiple of `INTERVAL_MS`, so that brokers' samples add."""
    incoming_per_second: float = 0.0
    outgoing_per_second: float = 0.0
    backlog_messages: int = 0
    storage_bytes: int = 0
    topics: int = 0
    publish_latencies: tuple[int, ...] = ()
    """The number of batches in each bucket of `serverlib.histogram.SECONDS`."""
    registered_brokers: int = 0
    """The size of the cluster at that time."""
    reporting_brokers: int = 1
    cpu_percent: float = 0.0
    resident_bytes: int = 0
    """The process's use of one core, and of memory. They are 0 if unknown, and in a sum."""
    lacks_topics: bool = False
    """Whether the figures of some topics were unknown, as after their owner's crash."""

    @property
    def is_incomplete(self) -> bool:
        """Whether a sum lacks topics, or a broker that has stopped since or does not respond."""
        return self.lacks_topics or self.reporting_brokers < self.registered_brokers


class BrokerHistory:
    def __init__(
        self,
        registry: TopicRegistry,
        inventory: TopicInventory,
        connections: ConnectionRegister,
        clock: Clock,
        *,
        directory: BrokerDirectory,
        orphans: Orphans,
        cpu_s: Callable[[], float] | None,
        resident_bytes: Callable[[], int] | None,
    ) -> None:
        self._directory = directory
        self._orphans = orphans
        self._cpu_s = cpu_s or float
        self._resident_bytes = resident_bytes or int
        self._sampled_cpu_s = self._cpu_s()
        self._connections = connections
        self._registry = registry
        self._inventory = inventory
        self._clock = clock
        self._samples: deque[BrokerSample] = deque(maxlen=KEPT_MS // INTERVAL_MS)
        self.topics = TopicHistories(registry, clock, KEPT_MS)
        self._counts: dict[Meters, tuple[int, ...]] = {}
        self._sampled_s = clock.monotonic_s()

    def since(self, time_ms: int) -> list[BrokerSample]:
        return [one for one in self._samples if one.time_ms > time_ms]

    async def run(self) -> None:
        """Take samples until cancelled."""
        while True:
            half_ms = INTERVAL_MS // 2  # a timer that ends early must not cause a second sample
            wait_ms = INTERVAL_MS + half_ms - (self._clock.wall_ms() + half_ms) % INTERVAL_MS
            await self._clock.sleep(wait_ms / 1000)
            await self.sample()

    async def sample(self) -> None:
        time_ms = round(self._clock.wall_ms() / INTERVAL_MS) * INTERVAL_MS
        lacks_topics = self._orphans.are_missing()
        topics, backlog, size_bytes = self._registry.all(), 0, 0
        async for name, state in in_turns([*self._inventory.unloaded()]):
            if self._registry.get(name) is None:
                backlog += state.backlog_messages + sum(state.feature_backlogs.values())
                size_bytes += state.storage_bytes
        async for topic in in_turns(topics, BACKLOGS_PER_TURN):
            backlog += sum(one.messages for one in topic.holds.backlogs())
            size_bytes += topic.log.storage_bytes
        incoming, outgoing, *latencies = self._counted({one.meters for one in topics})
        now_s = self._clock.monotonic_s()
        elapsed_s, self._sampled_s = max(now_s - self._sampled_s, 1.0), now_s
        rates = incoming / elapsed_s, outgoing / elapsed_s
        before_s, self._sampled_cpu_s = self._sampled_cpu_s, self._cpu_s()
        self._samples.append(
            BrokerSample(
                time_ms,
                *rates,
                backlog,
                size_bytes,
                len(topics),
                tuple(latencies),
                registered_brokers=len(self._directory.all()),
                cpu_percent=100 * (self._sampled_cpu_s - before_s) / elapsed_s,
                resident_bytes=self._resident_bytes(),
                lacks_topics=lacks_topics,
            )
        )
        await self._connections.measure_rates(elapsed_s)
        await self.topics.sample()

    def _counted(self, in_use: set[Meters]) -> tuple[int, ...]:
        """Return the growth of the counters since the last sample, also of unloaded topics."""
        before, self._counts, total = self._counts, {}, _NO_COUNTS
        for meters in in_use | before.keys():
            counts = (
                meters.incoming.messages,
                meters.outgoing.messages,
                *meters.publish_seconds.counts,
            )
            total = tuple(
                map(
                    add,
                    total,
                    map(sub, counts, before.get(meters, _NO_COUNTS), strict=False),
                    strict=False,
                )
            )
            if meters in in_use:
                self._counts[meters] = counts
        return total


def sum_of_brokers(histories: Iterable[Iterable[BrokerSample]]) -> list[BrokerSample]:
    """Add the samples of several brokers, and return them in the order of time."""
    summed: dict[int, BrokerSample] = {}
    for history in histories:
        for one in {sample.time_ms: sample for sample in history}.values():
            if (other := summed.get(one.time_ms)) is not None:
                one = BrokerSample(
                    time_ms=one.time_ms,
                    incoming_per_second=one.incoming_per_second + other.incoming_per_second,
                    outgoing_per_second=one.outgoing_per_second + other.outgoing_per_second,
                    backlog_messages=one.backlog_messages + other.backlog_messages,
                    storage_bytes=one.storage_bytes + other.storage_bytes,
                    topics=one.topics + other.topics,
                    registered_brokers=max(one.registered_brokers, other.registered_brokers),
                    reporting_brokers=one.reporting_brokers + other.reporting_brokers,
                    lacks_topics=one.lacks_topics or other.lacks_topics,
                    publish_latencies=tuple(
                        map(add, one.publish_latencies, other.publish_latencies, strict=False)
                    ),
                )
            summed[one.time_ms] = one
    return sorted(summed.values())
