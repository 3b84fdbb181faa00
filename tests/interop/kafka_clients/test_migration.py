"""Runs the commands of the manual's page on migrating, from a real Kafka."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from bench.peers.servers import kafka
from bench.peers.servers.java import java
from server.local.process_cluster import ProcessCluster
from tests.interop.kafka_clients.programs import mirror_jars, tool_jars
from tests.manual.client_guides import moving_blocks

pytestmark = pytest.mark.timeout(900)

WAIT_S = 240
OUTAGE_S = 30
"""By default, MirrorMaker abandons its task after about ten seconds without a coordinator."""
TOPICS = {
    "orders": (3, {"retention.ms": "864000000", "message.timestamp.type": "LogAppendTime"}),
    "prices": (1, {"cleanup.policy": "compact", "max.message.bytes": "2000000"}),
}
COPY, CHECK, SWITCH, CLEAN = moving_blocks("kafka")
QUORUMS = {"ensemble_size": "3", "write_quorum": "3", "ack_quorum": "2"}
ORDERS = [("orders", index) for index in range(3)]
PARTITIONS = [*ORDERS, ("prices", 0)]


@pytest.fixture(scope="module")
def source(deployment, tmp_path_factory):
    if deployment == "kafka":
        pytest.skip("the page is about Magnetar")
    settings = {"transaction.state.log.num.partitions": 1, "log.retention.hours": 2160}
    with kafka.running(tmp_path_factory.mktemp("source"), settings) as systems:
        yield systems[0].address


@pytest.fixture
def shell(source, servers, tmp_path):
    """Runs a block of the page. Maven has no scripts, so those here start the same classes."""
    for script, jars, main in (
        ("connect-mirror-maker.sh", mirror_jars(), "connect.mirror.MirrorMaker"),
        ("kafka-topics.sh", tool_jars(), "tools.TopicCommand"),
    ):
        command = [
            *java(tmp_path, jars, "512m", "-XX:TieredStopAtLevel=1"),
            f"org.apache.kafka.{main}",
        ]
        (tmp_path / script).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (tmp_path / script).chmod(0o755)
    path = os.pathsep.join([str(tmp_path), str(Path(sys.executable).parent), os.environ["PATH"]])
    variables = {**os.environ, "PATH": path, "KAFKA": source, "MAGNETAR": servers}
    options = {"cwd": tmp_path, "env": variables, "text": True, "start_new_session": True}
    shells = []

    def run(block: str, status: int = 0) -> str:
        shells.append(subprocess.Popen(["bash", "-euc", block], stdout=subprocess.PIPE, **options))
        output = shells[-1].communicate(timeout=WAIT_S)[0]
        assert shells[-1].returncode == status, output
        return output

    yield run
    for one in shells:
        with suppress(ProcessLookupError):
            os.killpg(one.pid, signal.SIGKILL)
        one.communicate()
    print(*(log.read_text()[-5_000:] for log in tmp_path.glob("mirror.log")))


def produce(servers: str, numbers: range, *, abort: bool = False, **options) -> None:
    producer = Producer({"bootstrap.servers": servers, "compression.type": "lz4", **options})
    if options:
        producer.init_transactions(WAIT_S)
        producer.begin_transaction()
    for number in numbers:
        for topic, index in PARTITIONS:
            value = b"%d" % number
            producer.produce(topic, value, b"\xff" + value, index, headers={"number": value})
    assert producer.flush(WAIT_S) == 0
    if options:
        (producer.abort_transaction if abort else producer.commit_transaction)(WAIT_S)


def consumer(servers: str, group: str):
    options = {"auto.offset.reset": "earliest", "enable.partition.eof": True}
    return closing(Consumer({"bootstrap.servers": servers, "group.id": group, **options}))


def read_to_end(servers: str, group: str) -> dict[tuple[str, int], list[tuple]]:
    """Consume as a member of the group, and commit."""
    found, ended, deadline_s = {one: [] for one in PARTITIONS}, set(), time.monotonic() + WAIT_S
    with consumer(servers, group) as member:
        member.subscribe([*TOPICS])
        while len(ended) < len(PARTITIONS):
            assert time.monotonic() < deadline_s
            if (one := member.poll(1)) is None:
                continue
            if one.error():
                assert one.error().code() == KafkaError._PARTITION_EOF
                ended.add((one.topic(), one.partition()))
            else:
                record = int(one.value()), one.key(), one.headers(), one.timestamp()[1]
                found[one.topic(), one.partition()].append(record)
    return found


def numbers_in(found: dict) -> list[list[int]]:
    return [[record[0] for record in records] for records in found.values()]


def test_groups_continue_in_magnetar_where_they_were(source, servers, shell):
    old, new = (
        AdminClient({"bootstrap.servers": one, "log_level": 0}) for one in (source, servers)
    )
    wanted = [NewTopic(name, count, config=config) for name, (count, config) in TOPICS.items()]
    for created in old.create_topics(wanted).values():
        created.result(WAIT_S)
    # Deleted and aborted records make the offsets of the two clusters differ.
    produce(source, range(300))
    for deleted in old.delete_records([TopicPartition(*one, 100) for one in ORDERS]).values():
        deleted.result(WAIT_S)
    produce(source, range(9_000, 9_010), abort=True, **{"transactional.id": "shop"})
    read_to_end(source, "billing")

    shell(COPY)
    produce(source, range(300, 400))
    read_to_end(source, "audit")
    shell(CHECK)
    produce(source, range(400, 500), **{"transactional.id": "shop"})
    read_to_end(source, "billing")
    shell(SWITCH)
    shell(CLEAN)

    copied = read_to_end(servers, "new")
    assert copied == read_to_end(source, "new")
    assert numbers_in(copied) == [[*range(100, 500)]] * 3 + [[*range(500)]]
    produce(servers, range(500, 510))
    assert numbers_in(read_to_end(servers, "billing")) == [[*range(500, 510)]] * 4
    assert numbers_in(read_to_end(servers, "audit")) == [[*range(400, 510)]] * 4
    topics = new.list_topics(timeout=WAIT_S).topics
    assert not [name for name in topics if name.endswith(".internal")]
    for name, (count, config) in TOPICS.items():
        (configs,) = new.describe_configs([ConfigResource("topic", name)]).values()
        expected = {"retention.ms": "7776000000"} | config
        assert {key: configs.result(WAIT_S)[key].value for key in expected} == expected
        assert len(topics[name].partitions) == count


@pytest.mark.parametrize("omitted", [None, "enable.idempotence", "heartbeat.interval.ms"])
def test_a_killed_broker_adds_duplicates_only_without_a_setting(
    source, deployment, shell, tmp_path, omitted
):
    if deployment != "standalone":
        pytest.skip("the test has its own cluster")
    topic = f"killed-{omitted}"
    old = AdminClient({"bootstrap.servers": source, "log_level": 0})
    old.create_topics([NewTopic(topic, 1)])[topic].result(WAIT_S)
    sizes = {"compression.type": "zstd", "message.max.bytes": 4_000_000}
    producer = Producer({"bootstrap.servers": source, "enable.idempotence": True, **sizes})

    def write(*values: bytes) -> None:
        for value in values:
            producer.produce(topic, value)
        assert producer.flush(WAIT_S) == 0

    def is_on_disk(value: bytes) -> bool:
        files = (tmp_path / "cluster" / "bookie-1").rglob("log-*")
        return any(value in file.read_bytes() for file in files)

    with ProcessCluster(tmp_path / "cluster", brokers=1, kafka=True, policies=QUORUMS) as cluster:

        def follow(block: str, status: int = 0) -> str:
            block = re.sub("orders,? prices", topic, block)
            return shell(f"MAGNETAR={cluster.kafka_servers}\n{block}", status)

        write(b"larger than MirrorMaker's default " * 60_000)
        follow(re.sub(f".*{omitted}.*", "", COPY) if omitted else COPY)
        follow(CHECK)
        # While two bookies are paused, a batch is stored but not confirmed.
        paused = [cluster.children[name] for name in ("bookie-2", "bookie-3")]
        for bookie in paused:
            bookie.signal(signal.SIGSTOP)
        unconfirmed = bytes(range(100, 200))
        write(unconfirmed)
        cluster.children["broker-1"].wait_until(lambda: is_on_disk(unconfirmed))
        cluster.kill("broker-1")
        for bookie in paused:
            bookie.signal(signal.SIGCONT)
        write(*(b"%d" % number for number in range(1_000)))
        time.sleep(OUTAGE_S)
        cluster.restart("broker-1")

        if omitted is None:
            assert "equal records: 1,002" in follow(SWITCH)
        else:
            assert "has too many records" in follow(SWITCH, status=1)
