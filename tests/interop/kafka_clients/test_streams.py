"""Kafka Streams with `exactly_once_v2` counts each word once, whatever is killed."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench.peers.servers import start_server
from bench.peers.servers.java import java
from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.features.groups.coordinator import topic_of
from demo.cluster import ProcessCluster
from magnetar import sync
from tests.interop.kafka_clients.programs import streams_jars
from tests.zookeeper_server import ZooKeeperServer

WAIT_S = 180
WORDS = [f"word{number}" for number in range(30)]


class Words:
    """Writes lines, and reads the committed counts."""

    def __init__(self, settings: dict, consumer: Consumer) -> None:
        self._producer = Producer(settings | {"enable.idempotence": True})
        self._consumer, self._random = consumer, Random(1)
        self.sent, self.counts, self.errors = Counter(), defaultdict(list), set()

    @property
    def results(self) -> int:
        return sum(map(len, self.counts.values()))

    def _delivered(self, error, _message) -> None:
        self.errors.add(error)

    def run_until(self, condition, application, *, writes: bool = True) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline_s and application.alive, application.log_end(6_000)
            if writes:
                self.sent.update(line := self._random.choices(WORDS, k=5))
                self._producer.produce("lines", " ".join(line), on_delivery=self._delivered)
            self._producer.poll(0)
            for one in self._consumer.consume(1_000, 0.02):
                if not one.error():
                    self.counts[one.key().decode()].append(int(one.value()))

    def wait_for_progress(self, application) -> None:
        wanted = self.sent.total() + 500
        self.run_until(lambda: self.results >= wanted, application)


@pytest.mark.timeout(1_200)
def test_a_word_count_is_exact_although_owners_coordinators_and_the_application_die(tmp_path):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "kafka": True}
        cluster = stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))
        admin = stack.enter_context(sync.Client(cluster.service_url)).admin
        settings = {"bootstrap.servers": cluster.kafka_servers, "log_level": 0}
        kafka_admin = AdminClient(settings)
        for created in kafka_admin.create_topics(
            [NewTopic(x, 3) for x in ("lines", "counts")]
        ).values():
            created.result(WAIT_S)
        reading = {"group.id": "check", "auto.offset.reset": "earliest"}
        consumer = stack.enter_context(closing(Consumer(settings | reading)))
        consumer.subscribe(["counts"])
        words = Words(settings, consumer)

        def start(number: int):
            command = java(tmp_path, streams_jars(), "256m", "-XX:TieredStopAtLevel=1")
            source = Path(__file__).with_name("WordCount.java")
            command += [str(source), cluster.kafka_servers, str(tmp_path / "state")]
            return start_server(stack, tmp_path / f"streams-{number}.log", command)

        def transactions() -> str:
            names = [
                one.name.rsplit("/", 1)[1]
                for one in admin.topics.list("public/default", include_internal=True).topics
            ]
            return next(one for one in names if one in TRANSACTION_TOPICS)

        def has_open_results() -> bool:
            [waiting] = admin.topics.stats("counts").subscriptions
            return any(one.reason == "open_transaction" for one in waiting.blocked)

        admin.subscriptions.create("counts", "watch")
        application = start(0)
        words.wait_for_progress(application)
        targets = [transactions, lambda: "counts-partition-0", lambda: topic_of("word-count")]
        for number, target in enumerate(targets, 1):
            cluster.kill(owner := admin.topics.stats(target()).owner)
            words.wait_for_progress(application)
            cluster.restart(owner)
            words.wait_for_progress(application)
            words.run_until(has_open_results, application)
            application.kill()
            application = start(number)
            words.wait_for_progress(application)

        words.run_until(lambda: words.results >= words.sent.total(), application, writes=False)
        idle = iter(range(100))
        words.run_until(lambda: next(idle, None) is None, application, writes=False)

        stored = admin.topics.stats("counts").messages
        print(f"{words.sent.total()} words, {words.results} results, {stored} stored")
        assert words.errors == {None}
        assert words.counts == {word: [*range(1, n + 1)] for word, n in words.sent.items()}
