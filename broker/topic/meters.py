"""The per-topic counters behind the metrics, and their labels.

A topic gets its `Meters` object when it is loaded, so counting a message needs no label lookup. The
number of metric series is limited. Topics beyond the limit share one `Meters` object with an empty
label. Every topic is therefore counted exactly once, and sums over all series stay correct.
"""

from broker.settings import MetricLimits
from broker.topic.traffic import TrafficCounter
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from serverlib.histogram import BYTES, SECONDS, Histogram


class Meters:
    """The counters of one metric series."""

    __slots__ = (
        "batch_bytes",
        "copied",
        "end_to_end_seconds",
        "incoming",
        "namespace",
        "outgoing",
        "publish_seconds",
        "replicated",
        "topic",
        "users",
    )

    def __init__(self, namespace: str, topic: str, now_s: float) -> None:
        self.namespace = namespace
        self.topic = topic
        self.users = 0
        self.incoming = TrafficCounter(now_s)
        self.outgoing = TrafficCounter(now_s)
        self.replicated = TrafficCounter(now_s)
        """The traffic sent to other clusters."""
        self.copied = TrafficCounter(now_s)
        """The traffic received from other clusters."""
        self.publish_seconds = Histogram(SECONDS, now_s)
        self.end_to_end_seconds = Histogram(SECONDS, now_s)
        self.batch_bytes = Histogram(BYTES, now_s)


class MeterRegistry:
    """Assigns `Meters` to topics.

    A metric series exists while at least one of its topics is loaded.
    """

    def __init__(self, limits: MetricLimits, clock: Clock) -> None:
        self._limits = limits
        self._clock = clock
        self._topics = 0
        self._of_namespaces: dict[str, Meters] = {}

    def acquire(self, name: TopicName) -> Meters:
        namespace, now_s = f"{name.tenant}/{name.namespace}", self._clock.monotonic_s()
        if self._topics < self._limits.topics:
            self._topics += 1
            return Meters(namespace, name.full, now_s)
        shared = self._of_namespaces
        if namespace not in shared and len(shared) - ("" in shared) >= self._limits.namespaces:
            namespace = ""
        if namespace not in shared:
            shared[namespace] = Meters(namespace, "", now_s)
        shared[namespace].users += 1
        return shared[namespace]

    def release(self, meters: Meters) -> None:
        if meters.topic:
            self._topics -= 1
            return
        meters.users -= 1
        if not meters.users:
            del self._of_namespaces[meters.namespace]
