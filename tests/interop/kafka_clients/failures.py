"""Three brokers, of which a test kills one at a time, and the records that check an application."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from broker.api.internal_topics import TRANSACTION_TOPICS
from magnetar import sync
from server.local.process_cluster import ProcessCluster
from server.local.processes import Child
from tests.zookeeper_server import ZooKeeperServer

WAIT_S = 180

Input = tuple[dict, list[tuple[str, str]]]
"""The arguments of `produce`, and the keys and values that the application must write for them."""


class Brokers:
    """A cluster of processes, which stops when the stack closes."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        zookeeper = ZooKeeperServer(folder / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "kafka": True}
        self.cluster = stack.enter_context(ProcessCluster(folder / "cluster", **options))
        self.admin = stack.enter_context(sync.Client(self.cluster.service_url)).admin
        self.servers = self.cluster.kafka_servers
        self.settings = {"bootstrap.servers": self.servers, "log_level": 0}

    def create(self, *topics: str, partitions: int = 3) -> None:
        client = AdminClient(self.settings)
        for created in client.create_topics([NewTopic(x, partitions) for x in topics]).values():
            created.result(WAIT_S)

    def transaction_topic(self) -> str:
        """Return a topic whose owner is a transaction coordinator."""
        listed = self.admin.topics.list("public/default", include_internal=True).topics
        names = (one.name.rsplit("/", 1)[1] for one in listed)
        return next(one for one in names if one in TRANSACTION_TOPICS)

    def kill_owner(self, topic: str, wait_for_progress: Callable[[], None]) -> None:
        """Kill a topic's owner, and start it again once the application works without it."""
        self.cluster.kill(owner := self.admin.topics.stats(topic).owner)
        wait_for_progress()
        self.cluster.restart(owner)

    def watch_transactions(self, topic: str) -> Callable[[], bool]:
        """Return a function that tells whether the topic has records of an open transaction."""
        self.admin.subscriptions.create(topic, "watch")

        def is_open() -> bool:
            [waiting] = self.admin.topics.stats(topic).subscriptions
            return any(one.reason == "open_transaction" for one in waiting.blocked)

        return is_open


class Traffic:
    """Writes an application's input, and reads its committed results from the topic `output`."""

    def __init__(
        self, stack: ExitStack, settings: dict, inputs: Iterator[Input], output: str
    ) -> None:
        self._producer, self._inputs = Producer(settings | {"enable.idempotence": True}), inputs
        reading = {"group.id": "check", "auto.offset.reset": "earliest"}
        self._consumer = stack.enter_context(closing(Consumer(settings | reading)))
        self._consumer.subscribe([output])
        self._expected, self._found, self._errors = defaultdict(list), defaultdict(list), set()

    def run_until(self, condition, application: Child, *, writes: bool = True) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline_s and application.alive, application.log_end(6_000)
            if writes:
                record, results = next(self._inputs)
                self._producer.produce(**record, on_delivery=lambda x, _: self._errors.add(x))
                for key, value in results:
                    self._expected[key].append(value)
            self._producer.poll(0)
            for one in self._consumer.consume(1_000, 0.02):
                if not one.error():
                    self._found[one.key().decode()].append(one.value().decode())

    def wait_for_progress(self, application: Child) -> None:
        """Return when there are 500 more results than the input so far gives."""
        wanted = _total(self._expected) + 500
        self.run_until(lambda: _total(self._found) >= wanted, application)

    def check(self, application: Child) -> None:
        """Assert that each key has exactly its results, in order."""
        wanted, idle = _total(self._expected), iter(range(100))
        self.run_until(lambda: _total(self._found) >= wanted, application, writes=False)
        self.run_until(lambda: next(idle, None) is None, application, writes=False)
        print(f"{wanted} results expected, {_total(self._found)} found")
        assert self._errors == {None}
        assert self._found == self._expected


def _total(results: dict[str, list[str]]) -> int:
    return sum(map(len, results.values()))
