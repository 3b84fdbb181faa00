"""Real clients with default settings. With REAL_KAFKA=HOST:PORT, they run against that cluster."""

import os
import secrets
import struct
import time
from contextlib import ExitStack, closing

import confluent_kafka
import kafka
import pytest
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

from magnetar import HashingScheme
from magnetar.sending.routing import hash_of
from tests.broker.protocols.kafka.confluent_calls import WAIT_S, consume
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.support.waiting import eventually_blocking

VALUES = [b"%d" % number * 20 for number in range(200)]


@pytest.fixture(scope="module")
def servers():
    if given := os.environ.get("REAL_KAFKA"):
        yield given
        return
    with running_cluster(kafka_port=0) as cluster:
        yield str(cluster.nodes[0].kafka_address)


@pytest.fixture(scope="module")
def settings(servers):
    return {"bootstrap.servers": servers, "log_level": 0}


@pytest.fixture(scope="module")
def admin(settings):
    return AdminClient(settings)


@pytest.fixture
def topic(admin):
    name = f"t{secrets.token_hex(4)}"
    admin.create_topics([NewTopic(name, 4)])[name].result(WAIT_S)
    return name


def produce(settings, topic: str, values=VALUES, **more) -> list:
    producer, results = confluent_kafka.Producer(settings | more), []
    for value in values:
        producer.produce(topic, value, value, on_delivery=lambda *result: results.append(result))
    producer.flush(WAIT_S)
    assert [error for error, _ in results] == [None] * len(values)
    return [message for _, message in results]


def consumer(settings, topic: str, **more):
    made = confluent_kafka.Consumer(
        settings | {"group.id": topic, "auto.offset.reset": "earliest"} | more
    )
    made.subscribe([topic])
    return closing(made)


def test_confluent_kafka_produces_with_each_compression_and_consumes_in_a_group(settings, topic):
    sent = []
    for number, codec in enumerate(("none", "gzip", "snappy", "lz4", "zstd")):
        more = {"compression.type": codec, "enable.idempotence": number == 1}
        sent += produce(settings, topic, **more)

    with consumer(settings, topic) as first:
        found = consume(len(sent), first)

    def places(messages):
        return sorted((one.partition(), one.offset(), one.key(), one.value()) for one in messages)

    assert places(found) == places(sent)
    crc32 = hash_of(HashingScheme.KafkaCrc32)
    assert all(one.partition() == crc32(one.key().decode()) % 4 for one in found)
    produce(settings, topic, [b"later"])
    with consumer(settings, topic) as second:
        assert [one.value() for one in consume(1, second)] == [b"later"]


def test_a_commit_keeps_its_leader_epoch_and_a_consumer_continues_from_it(settings, topic):
    with closing(confluent_kafka.Consumer(settings | {"group.id": topic})) as tool:
        index = produce(settings, topic, [b"same"] * 2)[0].partition()
        tool.commit(offsets=[TopicPartition(topic, index, 1, "text", 0)], asynchronous=False)
        (found,) = tool.committed([TopicPartition(topic, index)], WAIT_S)

    assert (found.offset, found.metadata, found.leader_epoch) == (1, "text", 0)
    with consumer(settings, topic) as member:
        assert [one.offset() for one in consume(1, member)] == [1]


@pytest.mark.extended
@pytest.mark.parametrize(
    "more",
    [
        {"partition.assignment.strategy": "range", "heartbeat.interval.ms": 100},
        {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 100},
        {"group.protocol": "consumer"},
    ],
    ids=["eager", "cooperative", "assigned"],
)
def test_members_share_the_partitions_and_take_over(settings, topic, more):
    with consumer(settings, topic, **more) as staying:
        eventually_blocking(
            lambda: staying.poll(0.05) is None and len(staying.assignment()) == 4,
            timeout_s=WAIT_S,
            pause_s=0,
        )
        with consumer(settings, topic, **more) as leaving:
            both = staying, leaving
            eventually_blocking(
                lambda: [x.poll(0.05) or len(x.assignment()) for x in both] == [2, 2],
                timeout_s=WAIT_S,
                pause_s=0,
            )
            produce(settings, topic)
            assert sorted(one.value() for one in consume(len(VALUES), *both)) == sorted(VALUES)
        eventually_blocking(
            lambda: staying.poll(0.05) is None and len(staying.assignment()) == 4,
            timeout_s=WAIT_S,
            pause_s=0,
        )


@pytest.mark.extended
@pytest.mark.parametrize(
    ("assignor", "is_static"), [("range", True), ("cooperative-sticky", False)]
)
def test_a_group_rolls_to_the_consumer_protocol_and_back(
    settings, admin, topic, assignor, is_static
):
    classic = {"partition.assignment.strategy": assignor, "heartbeat.interval.ms": 100}
    members = {}

    def is_settled() -> bool:
        assert [one.poll(0.05) for one in members.values()] == [None, None]
        owned = [[x.partition for x in one.assignment()] for one in members.values()]
        assert not {*owned[0]} & {*owned[1]}
        return [*map(len, owned)] == [2, 2]

    with ExitStack() as stack:
        for more, kind in (
            (classic, "CLASSIC"),
            ({"group.protocol": "consumer"}, "CONSUMER"),
            (classic, "CLASSIC"),
        ):
            for name in "ab":
                if name in members:
                    members[name].close()
                static = {"group.instance.id": name} if is_static else {}
                members[name] = stack.enter_context(consumer(settings, topic, **more, **static))
                if len(members) == 2:
                    eventually_blocking(is_settled, timeout_s=WAIT_S, pause_s=0)
            assert admin.describe_consumer_groups([topic])[topic].result(WAIT_S).type.name == kind


def test_a_static_member_restarts_without_a_rebalance(settings, topic):
    quick = {"heartbeat.interval.ms": 100}
    with ExitStack() as stack:
        first = stack.enter_context(
            consumer(settings, topic, **quick, **{"group.instance.id": "a"})
        )
        with consumer(settings, topic, **quick, **{"group.instance.id": "b"}) as second:
            eventually_blocking(
                lambda: [x.poll(0.05) or len(x.assignment()) for x in (first, second)] == [2, 2],
                timeout_s=WAIT_S,
                pause_s=0,
            )
            before = second.assignment()

        # The first member does not poll, so no rebalance could end.
        with consumer(settings, topic, **quick, **{"group.instance.id": "b"}) as again:
            eventually_blocking(
                lambda: again.poll(0.05) or again.assignment() == before,
                timeout_s=WAIT_S,
                pause_s=0,
            )


@pytest.mark.extended
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_admin_client_manages_topics_and_groups(settings, admin, topic, protocol):
    def result(futures):
        return next(iter(futures.values())).result(WAIT_S)

    produce(settings, topic)
    with consumer(settings, topic, **{"group.protocol": protocol}) as member:
        consume(len(VALUES), member)
        (described,) = result(admin.describe_consumer_groups([topic])).members
        assert len(described.assignment.topic_partitions) == 4
    assert topic in [one.group_id for one in admin.list_consumer_groups().result(WAIT_S).valid]
    wanted = confluent_kafka.ConsumerGroupTopicPartitions(topic)
    offsets = result(admin.list_consumer_group_offsets([wanted])).topic_partitions
    assert sum(one.offset for one in offsets) == len(VALUES)
    result(admin.delete_consumer_groups([topic]))
    assert result(admin.delete_records([TopicPartition(topic, 0, 3)])).low_watermark == 3
    assert (
        result(admin.describe_configs([ConfigResource("topic", topic)]))["retention.ms"].value
        == "604800000"
    )
    result(admin.create_partitions([NewPartitions(topic, 6)]))
    with pytest.raises(KafkaException, match="TOPIC_ALREADY_EXISTS"):
        result(admin.create_topics([NewTopic(topic, 1)]))
    result(admin.delete_topics([topic]))


@pytest.mark.extended
def test_commits_and_deletions_can_be_read_from_consumer_offsets(settings, admin, topic):
    name = "__consumer_offsets"
    text = struct.pack(">h", len(topic)) + topic.encode()
    key, values = b"\0\1" + text + text + struct.pack(">i", 2), []

    def has_read(count: int) -> bool:
        values.extend(one.value() for one in monitor.consume(100, 0.1) if one.key() == key)
        return len(values) == count

    with ExitStack() as stack:
        member, monitor = (
            stack.enter_context(closing(confluent_kafka.Consumer(settings | options)))
            for options in ({"group.id": topic}, {"group.id": "x", "enable.auto.commit": False})
        )
        member.committed([TopicPartition(topic, 2)], WAIT_S)  # this makes Kafka create the topic
        partitions = monitor.list_topics(name, WAIT_S).topics[name].partitions
        monitor.assign([TopicPartition(name, index, 0) for index in partitions])
        member.commit(offsets=[TopicPartition(topic, 2, 7, "note")], asynchronous=False)
        eventually_blocking(lambda: has_read(1), timeout_s=WAIT_S, pause_s=0)
        admin.delete_consumer_groups([topic])[topic].result(WAIT_S)
        eventually_blocking(lambda: has_read(2), timeout_s=WAIT_S, pause_s=0)

    layout = {3: ">qi2x4s", 4: ">qix4s"}[values[0][1]]  # Kafka 4 writes compact strings
    assert struct.unpack_from(layout, values[0], 2) == (7, -1, b"note")
    assert values[1] is None


@pytest.mark.skipif("REAL_KAFKA" in os.environ, reason="Kafka cannot delay records")
def test_confluent_kafka_gets_a_delayed_record_only_when_it_is_due(settings, admin):
    new = NewTopic("delays", 1, config={"magnetar.delay.headers.enable": "true"})
    admin.create_topics([new])["delays"].result(WAIT_S)
    producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})
    with consumer(settings, "delays") as reader:
        producer.produce("delays", b"tomorrow", headers={"magnetar.delay_ms": "86400000"})
        producer.produce("delays", b"now")
        assert [one.value() for one in consume(1, reader)] == [b"now"]

        due_ms = int(time.time() * 1000) + 500
        producer.produce(
            "delays", b"soon", headers={"magnetar.deliver_at_ms": str(due_ms), "a": "b"}
        )
        (found,) = consume(1, reader)

    assert time.time() * 1000 >= due_ms
    assert (found.value(), found.offset(), found.headers()) == (b"soon", 1, [("a", b"b")])


@pytest.mark.extended
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_kafka_python_produces_and_consumes_in_a_group(servers, topic):
    with closing(kafka.KafkaProducer(bootstrap_servers=servers)) as producer:
        sent = [producer.send(topic, value, value, [("h", b"\xff")]) for value in VALUES]
        producer.flush(WAIT_S)
    options = {
        "group_id": topic,
        "auto_offset_reset": "earliest",
        "consumer_timeout_ms": WAIT_S * 1000,
    }
    with closing(kafka.KafkaConsumer(topic, bootstrap_servers=servers, **options)) as member:
        found = [next(member) for _ in VALUES]

    assert {(x.partition, x.offset) for x in found} == {
        (x.get().partition, x.get().offset) for x in sent
    }
    murmur2 = hash_of(HashingScheme.KafkaMurmur2)
    assert all(
        x.partition == murmur2(x.key.decode()) % 4 and x.headers == [("h", b"\xff")] for x in found
    )


def test_confluent_kafka_commits_records_together_with_offsets(settings, topic):
    options = settings | {"transactional.id": topic}
    zombie, producer = confluent_kafka.Producer(options), confluent_kafka.Producer(options)
    zombie.init_transactions(WAIT_S)
    zombie.begin_transaction()
    zombie.produce(topic, b"fenced", partition=0)
    zombie.flush(WAIT_S)
    producer.init_transactions(WAIT_S)
    with pytest.raises(KafkaException):
        zombie.commit_transaction(WAIT_S)

    with closing(confluent_kafka.Consumer(settings | {"group.id": f"{topic}-in"})) as source:
        for offset, value in enumerate([b"first", b"aborted", b"second", b"aborted"]):
            producer.begin_transaction()
            for partition in (0, 1):
                producer.produce(topic, value, partition=partition)
            producer.flush(WAIT_S)
            positions = [TopicPartition(topic, 3, offset)]
            producer.send_offsets_to_transaction(
                positions, source.consumer_group_metadata(), WAIT_S
            )
            (producer.abort_transaction if offset % 2 else producer.commit_transaction)(WAIT_S)
        assert source.committed([TopicPartition(topic, 3)], WAIT_S)[0].offset == 2
    produce(settings, topic, [b"last"])

    with consumer(settings, topic) as reader:
        found = sorted(one.value() for one in consume(5, reader))
    assert found == [b"first", b"first", b"last", b"second", b"second"]


@pytest.mark.extended
def test_consumers_reach_the_end_of_a_partition_that_ends_with_aborts(servers, settings, topic):
    producer = confluent_kafka.Producer(settings | {"transactional.id": topic})
    producer.init_transactions(WAIT_S)
    producer.list_topics(topic, WAIT_S)
    for value in (b"aborted", b"kept", b"aborted", b"aborted"):
        producer.begin_transaction()
        producer.produce(topic, value, partition=0)
        producer.flush(WAIT_S)
        (producer.commit_transaction if value == b"kept" else producer.abort_transaction)(WAIT_S)
    first, found = TopicPartition(topic, 0), []

    with consumer(settings, topic, **{"max.partition.fetch.bytes": 1}) as reader:
        assert [one.value() for one in consume(1, reader)] == [b"kept"]
        end = reader.get_watermark_offsets(first, WAIT_S)[1]
        eventually_blocking(
            lambda: reader.poll(0.02) is None and reader.position([first])[0].offset == end,
            timeout_s=WAIT_S,
            pause_s=0,
        )
        assert reader.commit(asynchronous=False)[0].offset == end

    options = {"isolation_level": "read_committed", "max_partition_fetch_bytes": 1}
    with closing(kafka.KafkaConsumer(bootstrap_servers=servers, **options)) as reader:
        reader.assign([first := kafka.TopicPartition(topic, 0)])
        reader.seek(first, 0)
        eventually_blocking(
            lambda: found.extend(reader.poll(20).get(first, ())) or reader.position(first) == end,
            timeout_s=WAIT_S,
            pause_s=0,
        )
    assert [one.value for one in found] == [b"kept"]
