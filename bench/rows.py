"""The list of benchmarks, with the targets that reveal a regression."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from bench.baseline.cluster import Load


class Kind(Enum):
    """The way in which a benchmark is run."""

    COMPARED = "compared"
    """The same load runs on the baseline and on Magnetar."""
    CATCH_UP = "catch-up"
    OWNER_KILLED = "owner-killed"
    BOOKIE_KILLED = "bookie-killed"
    STANDALONE = "standalone"
    FEATURE = "feature"
    """The function with the row's name in `bench.feature_rows.MEASURES` runs it."""


@dataclass(frozen=True, slots=True)
class Target:
    """Bounds for a figure. With `ratio`, they apply to the figure divided by the baseline's."""

    figure: str
    minimum: float | None = None
    maximum: float | None = None
    ratio: bool = False

    def met(self, value: float) -> bool:
        if self.minimum is not None and value < self.minimum:
            return False
        return self.maximum is None or value <= self.maximum

    @property
    def bound(self) -> str:
        sign, value = ("≥", self.minimum) if self.minimum is not None else ("≤", self.maximum)
        return f"{sign} {value:,.10g} × baseline" if self.ratio else f"{sign} {value:,.10g}"


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark, shown as a row of the report."""

    name: str
    title: str
    kind: Kind
    targets: tuple[Target, ...]
    load: Load | None = None
    call: str = "send_many"
    runs: int | None = None
    """The maximum number of runs, for benchmarks that take long or repeat internally."""

    def quicker(self) -> Row:
        """Return a shorter version of this benchmark, for `--quick`."""
        if self.load is None:
            return self
        if self.load.kind == "saturate":
            return replace(self, load=replace(self.load, first=self.load.first // 4))
        return replace(self, load=replace(self.load, second=max(3, self.load.second // 3)))


LATENCY: Final = (
    Target("p50_ms", maximum=1.5, ratio=True),
    Target("p99_ms", maximum=1.5, ratio=True),
)
CLIENT_PAUSE: Final = (Target("max_pause_s", maximum=2), Target("errors", maximum=0))
NO_FAULTS: Final = tuple(
    Target(figure, maximum=0) for figure in ("errors", "missing", "repeated", "out_of_order")
)

ROWS: Final = (
    Row(
        "1kb", "1 KB with `send_many`, one topic, published and consumed", Kind.COMPARED,
        (Target("through_per_s", minimum=0.6, ratio=True),),
        Load("saturate", 300_000, 1024),
    ),
    Row(
        "1kb-send", "1 KB with `send`, one topic, published and consumed", Kind.COMPARED,
        (Target("through_per_s", minimum=0.6, ratio=True),),
        Load("saturate", 300_000, 1024), call="send",
    ),
    Row(
        "100b", "100 B with `send_many`, published and consumed", Kind.COMPARED,
        (Target("through_per_s", minimum=0.5, ratio=True),),
        Load("saturate", 2_000_000, 100),
    ),
    Row(
        "100b-send", "100 B with `send`, published and consumed", Kind.COMPARED,
        (Target("through_per_s", minimum=100_000),),
        Load("saturate", 1_000_000, 100), call="send",
    ),
    Row(
        "100kb", "100 KB, publish only", Kind.COMPARED,
        (Target("through_per_s", minimum=0.8, ratio=True),),
        Load("saturate", 8_000, 102_400, consume=False),
    ),
    Row(
        "latency-1k", "1 KB at 1,000/s, publish latency", Kind.COMPARED, LATENCY,
        Load("paced", 1_000, 10),
    ),
    Row(
        "latency-20k", "1 KB at 20,000/s, publish latency", Kind.COMPARED, LATENCY,
        Load("paced", 20_000, 10),
    ),
    Row(
        "blocking", "1 KB with the blocking SDK, compared with the asynchronous one", Kind.FEATURE,
        (Target("receive_ratio", minimum=0.7), Target("send_ratio", minimum=0.4)), runs=1,
    ),
    Row(
        "secured", "1 KB with authentication and TLS on every link, compared with neither",
        Kind.FEATURE, (Target("secured_ratio", minimum=0.8),), runs=1,
    ),
    Row(
        "secured-clients", "1 KB with authentication and TLS, but `--plain-storage`",
        Kind.FEATURE, (Target("secured_ratio", minimum=0.8),), runs=1,
    ),
    Row(
        "replication", "a million messages of 1 KB over a link of 50 ms, compared with one site",
        Kind.FEATURE, (Target("replication_ratio", minimum=0.6),),
    ),
    Row(
        "site-outage", "the other site is cut off for 2 minutes, at 30 % of the load", Kind.FEATURE,
        (Target("p99_ratio", maximum=1.2), Target("memory_ratio", maximum=1.1),
         Target("catch_up_ratio", minimum=2), Target("errors", maximum=0)), runs=1,
    ),
    Row(
        "distant-sites", "200 replicated topics over a link of 20 Mbit/s and 200 ms", Kind.FEATURE,
        (Target("stored_share", minimum=0.85), Target("quiet_max_trips", maximum=10),
         Target("grant_max_trips", maximum=10), Target("failover_at_target_trips", maximum=50),
         Target("failover_at_source_trips", maximum=50), Target("idle_ratio", maximum=0.1)), runs=1,
    ),
    Row(
        "catch-up", "catch-up reads of 1 KB while publishing 10,000/s", Kind.CATCH_UP,
        (Target("read_per_s", minimum=60_000),),
    ),
    Row(
        "owner-killed", "owner broker killed, until the next acknowledged publish",
        Kind.OWNER_KILLED, (Target("silence_s", maximum=3),),
    ),
    Row(
        "kafka-owner-killed", "owner broker killed, pause of a Kafka producer", Kind.FEATURE,
        CLIENT_PAUSE, runs=1,
    ),
    Row(
        "pulsar-owner-killed", "owner broker killed, pause of a Pulsar producer", Kind.FEATURE,
        CLIENT_PAUSE, runs=1,
    ),
    Row(
        "bookie-killed", "bookie killed, added publish latency at 1,000/s", Kind.BOOKIE_KILLED,
        (Target("added_ms", maximum=500), Target("errors", maximum=0)),
    ),
    Row(
        "standalone", "`magnetar standalone`, from its start", Kind.STANDALONE,
        (Target("first_durable_s", maximum=2), Target("resident_mb", maximum=200)),
    ),
    Row(
        "backlog", "10 million of 100 B of backlog on one topic", Kind.FEATURE,
        (
            Target("p50_ratio", maximum=1.2), Target("grown_mb", maximum=20),
            Target("drained_per_s", minimum=200_000),
        ),
        runs=1,
    ),
    Row(
        "holes", "10 million, every second one acknowledged, owner killed", Kind.FEATURE,
        (Target("lost", maximum=0), Target("acknowledged_again", maximum=0)),
        runs=1,
    ),
    Row(
        "filters", "a tenth of each batch of 1 KB wanted, by codec", Kind.FEATURE, (), runs=1,
    ),
    Row(
        "group-changes", "1 of 20 shared consumers joins and leaves at 4,000/s", Kind.FEATURE,
        (Target("changing_gap_ms", maximum=1_000),),
    ),
    Row(
        "keyed-group-changes", "1 of 20 key_shared consumers joins and leaves at 1,000/s",
        Kind.FEATURE, (Target("changing_gap_ms", maximum=1_000),),
    ),
    Row(
        "scaling-up", "three join one key_shared consumer, until the rate is twice as high",
        Kind.FEATURE, (Target("rise_s", maximum=2), Target("disorder", maximum=0)),
    ),
    Row(
        "global-order", "four producers: one topic in one order beside one of four partitions",
        Kind.FEATURE, (), runs=1,
    ),
    Row(
        "slow-consumers", "publish p99 at 1,000/s beside five slow consumers", Kind.FEATURE,
        (Target("p99_ratio", maximum=1.2),), runs=1,
    ),
    Row(
        "noisy-neighbour", "publish p99 at 1,000/s beside a tenant at ten times its rate limit",
        Kind.FEATURE, (Target("p99_ratio", maximum=1.2),), runs=1,
    ),
    Row(
        "blocked-neighbour", "publish p99 beside a tenant with 50 blocked publishers, worst port",
        Kind.FEATURE, (Target("p99_ratio", maximum=2),), runs=1,
    ),
    Row(
        "many-clients", "1,000 producers and 1,000 consumers of one broker, over 1,000 topics",
        Kind.FEATURE, (), runs=1,
    ),
    Row(
        "many-topics", "100,000 topics, 1,000 of them active; the owner of 50,000 is killed",
        Kind.FEATURE, (), runs=1,
    ),
    Row(
        "kafka-idle", "a Kafka consumer waits on 1,000 partitions of one broker", Kind.FEATURE,
        (Target("core_percent", maximum=10),), runs=1,
    ),
    Row(
        "kafka-producers", "100,000 idempotent Kafka producers connect, send one record and leave",
        Kind.FEATURE, (Target("grown_mb", maximum=10), Target("missing", maximum=0)), runs=1,
    ),
    Row(
        "queue-backlog", "10 million messages wait in a queue, and an urgent one follows",
        Kind.FEATURE,
        (Target("grown_mb", maximum=100), Target("urgent_is_next", minimum=1),
         Target("missing", maximum=0)),
        runs=1,
    ),
    Row(
        "temporary-queues", "10,000 AMQP connections each use an exclusive queue and leave",
        Kind.FEATURE, (Target("grown_mb", maximum=10), Target("added_nodes", maximum=0)), runs=1,
    ),
    Row(
        "mqtt-devices", "10,000 MQTT devices stay connected, each with a persistent session",
        Kind.FEATURE, (Target("kb_per_device", maximum=30),), runs=1,
    ),
    Row(
        "mqtt-logins", "10,000 MQTT devices log in, each with its own password, and then idle",
        Kind.FEATURE, (Target("connect_s", maximum=120), Target("idle_core_percent", maximum=10)),
        runs=1,
    ),
    Row(
        "mqtt-topics", "a million MQTT topics get a message each",
        Kind.FEATURE, (Target("added_nodes", maximum=0),), runs=1,
    ),
    Row(
        "mqtt-retained", "a million MQTT topics retain 1 KB each, and their topic is loaded again",
        Kind.FEATURE, (Target("grown_mb", maximum=150), Target("load_s", maximum=2)), runs=1,
    ),
    Row(
        "mqtt-retained-reads", "200 wildcard subscribers read 1,000 retained messages each",
        Kind.FEATURE, (Target("p99_ms", maximum=100),), runs=1,
    ),
    Row(
        "mqtt-rate", "100 MQTT devices publish with QoS 1 to a subscriber, beside Mosquitto",
        Kind.FEATURE, (Target("of_mosquitto", minimum=0.6),), runs=1,
    ),
    Row(
        "takeover", "the owner of 1,000 active topics is killed, beside the last release",
        Kind.FEATURE, (Target("errors", maximum=0), Target("speedup", minimum=1.7)),
    ),
    Row(
        "resize", "seven resizes to and from 16 partitions, under keyed load of up to 2,000/s",
        Kind.FEATURE, (Target("pause_max_ms", maximum=1_000),), runs=1,
    ),
    Row(
        "search", "lookups and scans in 10 million of 100 B, beside publishes at 1,000/s",
        Kind.FEATURE,
        (Target("lookup_max_ms", maximum=50), Target("scan_ratio", maximum=1),
         Target("p99_ratio", maximum=2)), runs=1,
    ),
    Row(
        "console", "the console's lists with 10,000 unloaded topics that have a backlog",
        Kind.FEATURE,
        (Target("slowest_page_ms", maximum=1_000), Target("loaded_topics", maximum=0)), runs=1,
    ),
    Row(
        "repair", "a wiped bookie gets 1 GB back", Kind.FEATURE,
        (Target("fsck_status", maximum=0),), runs=1,
    ),
    Row(
        "peak-shaving", "200,000 of 100 B at once, consumed at 500/s", Kind.FEATURE,
        (Target("grown_mb", maximum=50), Target("out_of_turn", maximum=0)), runs=1,
    ),
    Row(
        "elastic-brokers", "1 → 4 → 1 brokers in a loop, at half load", Kind.FEATURE,
        (*NO_FAULTS, Target("gap_p99_ms", maximum=100), Target("spread", maximum=1.3)), runs=1,
    ),
    Row(
        "hand-offs", "1 → 4 → 1 brokers in a loop, at 10,000/s", Kind.FEATURE,
        (*NO_FAULTS, Target("gap_p99_ms", maximum=100)), runs=1,
    ),
    Row("elastic-bookies", "6 → 3 → 6 → 3 bookies, at half load", Kind.FEATURE, NO_FAULTS, runs=1),
    Row(
        "rolling-restart", "every process restarted in turn, at half load", Kind.FEATURE,
        NO_FAULTS, runs=1,
    ),
    Row(
        "scheduled", "10 million of 100 B scheduled over 30 minutes, 10,000 in one second",
        Kind.FEATURE,
        (
            Target("owner_mb", maximum=300), Target("late_p99_ms", maximum=100),
            Target("early", maximum=0), Target("repeated", maximum=0), Target("missing", maximum=0),
        ),
        runs=1,
    ),
    Row(
        "scheduled-killed", "10 million scheduled at 5,000/s, owner and a bookie killed meanwhile",
        Kind.FEATURE,
        (
            Target("missing", maximum=0), Target("repeated", maximum=0), Target("early", maximum=0),
            Target("out_of_order", maximum=0), Target("brokers_mb", maximum=300),
        ),
        runs=1,
    ),
    Row(
        "compaction-killed", "10 million over a million keys compacted, owner killed midway",
        Kind.FEATURE,
        (
            Target("missing", maximum=0), Target("wrong", maximum=0),
            Target("brokers_mb", maximum=300),
        ),
        runs=1,
    ),
    Row(
        "overdue", "a million overdue after all brokers were stopped", Kind.FEATURE,
        (
            Target("overdue_per_s", minimum=20_000), Target("early", maximum=0),
            Target("repeated", maximum=0), Target("missing", maximum=0),
        ),
        runs=1,
    ),
)  # fmt: skip
