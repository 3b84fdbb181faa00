"""The list of benchmarks, with the targets that reveal a regression."""

from typing import Final

from bench.amqp_rows import queue_backlog, temporary_queues
from bench.blocked_neighbour import blocked_neighbour
from bench.client_failover import kafka_owner_killed, pulsar_owner_killed
from bench.compaction_killed import compaction_killed
from bench.distant_sites import distant_sites
from bench.elastic import hand_offs, rolling_restart, scale_bookies, scale_brokers
from bench.feature_rows import backlog, group_changes, holes, keyed_group_changes, slow_consumers
from bench.kafka_rows import idle_consumer, short_lived_producers
from bench.magnetar_rows import (
    bookie_killed,
    owner_killed,
    standalone,
)
from bench.many_topics import many_topics
from bench.memory_rows import many_clients, peak_shaving
from bench.mqtt_rows import (
    many_devices,
    many_logins,
    many_mqtt_topics,
    many_retained,
    retained_reads,
)
from bench.noisy_neighbour import noisy_neighbour
from bench.order_rows import scaling_up
from bench.repair import repair
from bench.report import Row, Target
from bench.resize import resize
from bench.scheduled_killed import scheduled_killed
from bench.scheduled_rows import scheduled
from bench.two_sites import site_outage

CLIENT_PAUSE: Final = (Target("max_pause_s", maximum=2), Target("errors", maximum=0))
NO_FAULTS: Final = tuple(
    Target(figure, maximum=0) for figure in ("errors", "missing", "repeated", "out_of_order")
)

ROWS: Final = (
    Row(
        "site-outage", "the other site is cut off for 2 minutes, at 30 % of the load", site_outage,
        (Target("p99_ratio", maximum=1.2), Target("memory_ratio", maximum=1.1),
         Target("catch_up_ratio", minimum=2), Target("errors", maximum=0)), runs=1,
    ),
    Row(
        "distant-sites", "200 replicated topics over a link of 20 Mbit/s and 200 ms", distant_sites,
        (Target("stored_share", minimum=0.85), Target("quiet_max_trips", maximum=10),
         Target("grant_max_trips", maximum=10), Target("failover_at_target_trips", maximum=50),
         Target("failover_at_source_trips", maximum=50), Target("idle_bytes_per_s", maximum=1_800)),
        runs=1,
    ),
    Row(
        "owner-killed", "owner broker killed, until the next acknowledged publish",
        owner_killed, (Target("silence_s", maximum=3),),
    ),
    Row(
        "kafka-owner-killed", "owner broker killed, pause of a Kafka producer", kafka_owner_killed,
        CLIENT_PAUSE, runs=1,
    ),
    Row(
        "pulsar-owner-killed", "owner broker killed, pause of a Pulsar producer",
        pulsar_owner_killed,
        CLIENT_PAUSE, runs=1,
    ),
    Row(
        "bookie-killed", "bookie killed, added publish latency at 1,000/s", bookie_killed,
        (Target("added_ms", maximum=500), Target("errors", maximum=0)),
    ),
    Row(
        "standalone", "`magnetar standalone`, from its start", standalone,
        (Target("first_durable_s", maximum=2), Target("resident_mb", maximum=200)),
    ),
    Row(
        "backlog", "10 million of 100 B of backlog on one topic", backlog,
        (
            Target("p50_ratio", maximum=1.2), Target("grown_mb", maximum=20),
            Target("drained_per_s", minimum=200_000),
        ),
        runs=1,
    ),
    Row(
        "holes", "10 million, every second one acknowledged, owner killed", holes,
        (Target("lost", maximum=0), Target("acknowledged_again", maximum=0)),
        runs=1,
    ),
    Row(
        "group-changes", "1 of 20 shared consumers joins and leaves at 4,000/s", group_changes,
        (Target("changing_gap_ms", maximum=1_000),),
    ),
    Row(
        "keyed-group-changes", "1 of 20 key_shared consumers joins and leaves at 1,000/s",
        keyed_group_changes, (Target("changing_gap_ms", maximum=1_000),),
    ),
    Row(
        "scaling-up", "three join one key_shared consumer, until the rate is twice as high",
        scaling_up, (Target("rise_s", maximum=2), Target("disorder", maximum=0)),
    ),
    Row(
        "slow-consumers", "publish p99 at 1,000/s beside five slow consumers", slow_consumers,
        (Target("p99_ratio", maximum=1.2),), runs=1,
    ),
    Row(
        "noisy-neighbour", "publish p99 at 1,000/s beside a tenant at ten times its rate limit",
        noisy_neighbour, (Target("p99_ratio", maximum=1.2),), runs=1,
    ),
    Row(
        "blocked-neighbour", "publish p99 beside a tenant with 50 blocked publishers, worst port",
        blocked_neighbour, (Target("p99_ratio", maximum=2),), runs=1,
    ),
    Row(
        "many-clients", "1,000 producers and 1,000 consumers of one broker, over 1,000 topics",
        many_clients, (), runs=1,
    ),
    Row(
        "many-topics", "100,000 topics, 1,000 of them active; the owner of 50,000 is killed",
        many_topics, (), runs=1,
    ),
    Row(
        "kafka-idle", "a Kafka consumer waits on 1,000 partitions of one broker", idle_consumer,
        (Target("core_percent", maximum=10),), runs=1,
    ),
    Row(
        "kafka-producers", "100,000 idempotent Kafka producers connect, send one record and leave",
        short_lived_producers,
        (Target("grown_mb", maximum=10), Target("missing", maximum=0)), runs=1,
    ),
    Row(
        "queue-backlog", "10 million messages wait in a queue, and an urgent one follows",
        queue_backlog,
        (Target("grown_mb", maximum=100), Target("urgent_is_next", minimum=1),
         Target("missing", maximum=0)),
        runs=1,
    ),
    Row(
        "temporary-queues", "10,000 AMQP connections each use an exclusive queue and leave",
        temporary_queues,
        (Target("grown_mb", maximum=10), Target("added_nodes", maximum=0)), runs=1,
    ),
    Row(
        "mqtt-devices", "10,000 MQTT devices stay connected, each with a persistent session",
        many_devices, (Target("kb_per_device", maximum=30),), runs=1,
    ),
    Row(
        "mqtt-logins", "10,000 MQTT devices log in, each with its own password, and then idle",
        many_logins, (Target("connect_s", maximum=120), Target("idle_core_percent", maximum=10)),
        runs=1,
    ),
    Row(
        "mqtt-topics", "a million MQTT topics get a message each",
        many_mqtt_topics, (Target("added_nodes", maximum=0),), runs=1,
    ),
    Row(
        "mqtt-retained", "a million MQTT topics retain 1 KB each, and their topic is loaded again",
        many_retained, (Target("grown_mb", maximum=150), Target("load_s", maximum=2)), runs=1,
    ),
    Row(
        "mqtt-retained-reads", "200 wildcard subscribers read 1,000 retained messages each",
        retained_reads, (Target("p99_ms", maximum=100),), runs=1,
    ),
    Row(
        "resize", "seven resizes to and from 16 partitions, under keyed load of up to 2,000/s",
        resize, (Target("pause_max_ms", maximum=1_000),), runs=1,
    ),
    Row(
        "repair", "a wiped bookie gets 1 GB back", repair,
        (Target("fsck_status", maximum=0),), runs=1,
    ),
    Row(
        "peak-shaving", "200,000 of 100 B at once, consumed at 500/s", peak_shaving,
        (Target("grown_mb", maximum=50), Target("out_of_turn", maximum=0)), runs=1,
    ),
    Row(
        "elastic-brokers", "1 → 4 → 1 brokers in a loop, at half load", scale_brokers,
        (*NO_FAULTS, Target("gap_p99_ms", maximum=100), Target("spread", maximum=1.3)), runs=1,
    ),
    Row(
        "hand-offs", "1 → 4 → 1 brokers in a loop, at 10,000/s", hand_offs,
        (*NO_FAULTS, Target("gap_p99_ms", maximum=100)), runs=1,
    ),
    Row("elastic-bookies", "6 → 3 → 6 → 3 bookies, at half load", scale_bookies, NO_FAULTS, runs=1),
    Row(
        "rolling-restart", "every process restarted in turn, at half load", rolling_restart,
        NO_FAULTS, runs=1,
    ),
    Row(
        "scheduled", "10 million of 100 B scheduled over 30 minutes, 10,000 in one second",
        scheduled,
        (
            Target("owner_mb", maximum=300), Target("late_p99_ms", maximum=100),
            Target("early", maximum=0), Target("repeated", maximum=0), Target("missing", maximum=0),
        ),
        runs=1,
    ),
    Row(
        "scheduled-killed", "10 million scheduled at 5,000/s, owner and a bookie killed meanwhile",
        scheduled_killed,
        (
            Target("missing", maximum=0), Target("repeated", maximum=0), Target("early", maximum=0),
            Target("out_of_order", maximum=0), Target("brokers_mb", maximum=300),
        ),
        runs=1,
    ),
    Row(
        "compaction-killed", "10 million over a million keys compacted, owner killed midway",
        compaction_killed,
        (
            Target("missing", maximum=0), Target("wrong", maximum=0),
            Target("brokers_mb", maximum=300),
        ),
        runs=1,
    ),
)  # fmt: skip
