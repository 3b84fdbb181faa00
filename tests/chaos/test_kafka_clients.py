"""An idempotent producer and a group lose, repeat and reorder nothing while brokers change."""

import time
from collections import defaultdict
from contextlib import ExitStack, closing
from threading import Event, Thread

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from broker.features.groups.coordinator import topic_of
from magnetar import sync
from magnetar.errors import MagnetarError
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.chaos.protocol_clients import PATIENCE_S
from tests.support.waiting import eventually_blocking
from tests.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

TOPIC, GROUP, PARTITIONS = "orders", "billing", 6


class Traffic:
    """A producer of numbered records and two members of a group, each in a thread."""

    def __init__(self, servers: str) -> None:
        self.settings = {"bootstrap.servers": servers, "log_level": 0}
        self.sent, self.results, self.assignments = 0, [], []
        self.received = defaultdict(list)
        self.sending, self.receiving = Event(), Event()

    def start(self, stack: ExitStack) -> None:
        for running, work in [(self.sending, self._send)] + [(self.receiving, self._receive)] * 2:
            running.set()
            thread = Thread(target=work, daemon=True)
            thread.start()
            stack.callback(thread.join, 10)
            stack.callback(running.clear)

    def _send(self) -> None:
        producer = Producer(self.settings | {"enable.idempotence": True})
        while self.sending.is_set():
            partition, done = self.sent % PARTITIONS, lambda error, _: self.results.append(error)
            producer.produce(TOPIC, b"%d" % self.sent, partition=partition, on_delivery=done)
            self.sent += 1
            producer.poll(0)
            time.sleep(0.001)
        producer.flush(120)

    def _receive(self) -> None:
        options = {"group.id": GROUP, "auto.offset.reset": "earliest"}
        with closing(Consumer(self.settings | options)) as consumer:
            consumer.subscribe(
                [TOPIC], on_assign=lambda _, given: self.assignments.append(len(given))
            )
            while self.receiving.is_set():
                for one in consumer.consume(100, 0.1):
                    if not one.error():
                        self.received[one.partition()].append((one.offset(), int(one.value())))

    @property
    def count(self) -> int:
        return sum(map(len, [*self.received.values()]))

    def wait_for_progress(self) -> None:
        wanted = self.sent // PARTITIONS + 100
        eventually_blocking(
            lambda: all(len(self.received[one]) > wanted for one in range(PARTITIONS)),
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )


def test_brokers_leave_return_and_are_killed(tmp_path):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "kafka": True}
        cluster = stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))
        admin = stack.enter_context(sync.Client(cluster.service_url)).admin
        traffic = Traffic(cluster.kafka_servers)
        kafka_admin = AdminClient(traffic.settings)
        kafka_admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(60)
        traffic.start(stack)
        eventually_blocking(
            lambda: traffic.assignments[-2:] == [3, 3],
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )
        traffic.wait_for_progress()
        rebalances = len(traffic.assignments)
        ledgers = {one.ledger_id for one in admin.topics.stats(TOPIC).ledgers}

        for name in cluster.broker_names[1:]:
            stop([cluster.children[name]])
            traffic.wait_for_progress()
        for name in cluster.broker_names[1:]:
            cluster.restart(name)
        admin.brokers.drain(cluster.broker_names[0])
        traffic.wait_for_progress()
        cluster.kill(admin.topics.stats(topic_of(GROUP)).owner)
        cluster.kill("bookie-1")
        traffic.wait_for_progress()
        traffic.sending.clear()
        eventually_blocking(
            lambda: traffic.count >= len(traffic.results) == traffic.sent,
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )
        eventually_blocking(
            lambda: [one.backlog_messages for one in admin.topics.stats(TOPIC).groups] == [0],
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )

        stats = admin.topics.stats(TOPIC)
        print(f"{traffic.sent} sent, {stats.messages} stored")
        assert set(traffic.results) == {None} and stats.messages == traffic.sent
        for partition, found in traffic.received.items():
            assert found == [*enumerate(range(partition, traffic.sent, PARTITIONS))]
        assert len(traffic.assignments) == rebalances
        assert ledgers <= {one.ledger_id for one in stats.ledgers}
