"""Distributed Kafka Connect runs with the ACLs of Kafka's docs, and survives failures."""

import asyncio
import json
import signal
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from confluent_kafka import Consumer, TopicPartition

from bench.peers.servers import start_server, write_properties
from bench.peers.servers.java import java
from broker.features.groups.coordinator import topic_of
from server.local.ports import LOOPBACK, free_port
from server.local.processes import Child
from tests.broker.access.conftest import made
from tests.broker.access.guarded import client
from tests.broker.protocols.kafka.confluent_calls import acl, call
from tests.broker.protocols.kafka.secured import SALES, node
from tests.interop.kafka_clients.failures import Brokers
from tests.interop.kafka_clients.programs import connect_jars
from tests.interop.kafka_clients.tools import MODULE
from tests.support.waiting import eventually_blocking

__all__ = ["made", "node"]

WAIT_S = 150
PACKAGE = "org.apache.kafka.connect"
STORAGES = ("config", "offset", "status")
RIGHTS = [
    ("READ", "GROUP", "workers"),
    *((x, "TOPIC", f"connect-{one}") for one in STORAGES for x in ("READ", "WRITE", "CREATE")),
    *((x, "TOPIC", "numbers") for x in ("WRITE", "CREATE", "READ")),
    ("READ", "GROUP", "connect-sink"),
]
EXACTLY_ONCE_RIGHTS = [
    (x, "TRANSACTIONAL_ID", one)
    for one in ("connect-cluster-workers", "workers-source-0")
    for x in ("WRITE", "DESCRIBE")
]
EXACTLY_ONCE = {"exactly.once.source.support": "enabled"}


class Connect:
    """Workers that run the connectors of Numbers.java, until the stack closes."""

    def __init__(self, stack: ExitStack, folder: Path, servers: str, settings: dict) -> None:
        self._stack, self._folder, self._output = stack, folder, folder / "output"
        self._output.touch()
        source, classes = Path(__file__).with_name("Numbers.java"), folder / "classes"
        subprocess.run(["javac", "-cp", connect_jars(), "-d", classes, source], check=True)
        (services := classes / "META-INF" / "services").mkdir(parents=True)
        for kind in ("Source", "Sink"):
            (services / f"{PACKAGE}.{kind.lower()}.{kind}Connector").write_text(f"Numbers${kind}\n")
        self._command = java(
            folder, f"{connect_jars()}:{classes}", "256m", "-XX:TieredStopAtLevel=1"
        )
        self._settings = settings | {
            "bootstrap.servers": servers,
            "group.id": "workers",
            "plugin.discovery": "service_load",
            "offset.flush.interval.ms": 500,
            "scheduled.rebalance.max.delay.ms": 0,
            "consumer.isolation.level": "read_committed",
            "consumer.session.timeout.ms": 15_000,
            **{f"{x}.converter": f"{PACKAGE}.storage.StringConverter" for x in ("key", "value")},
            **{f"{one}.storage.topic": f"connect-{one}" for one in STORAGES},
        }
        self.workers: dict[str, Child] = {}
        """The workers that should be running, by id."""

    def start_worker(self) -> str:
        """Return the new worker's id, which is its address."""
        worker_id = f"{LOOPBACK}:{(port := free_port())}"
        settings = self._settings | {"listeners": f"http://{worker_id}"}
        file = write_properties(self._folder / f"worker-{port}.properties", settings)
        command = [*self._command, f"{PACKAGE}.cli.ConnectDistributed", str(file)]
        log = self._folder / f"worker-{port}.log"
        self.workers[worker_id] = start_server(self._stack, log, command)
        return worker_id

    def rest(self, path: str, body: dict | None = None):
        """Return the first worker's response, or None while it is not ready."""
        url = f"http://{next(iter(self.workers))}/connectors/{path}"
        content, headers = body and json.dumps(body).encode(), {"Content-Type": "application/json"}
        request = Request(url, content, headers, method="PUT" if body else "GET")
        with suppress(OSError):
            try:
                with urlopen(request, timeout=30) as response:
                    return json.load(response)
            except HTTPError as refusal:
                refusal.close()

    def until(self, condition) -> None:
        def require_workers() -> None:
            assert all(worker.alive for worker in self.workers.values())

        try:
            eventually_blocking(condition, timeout_s=WAIT_S, pause_s=0.2, between=require_workers)
        except AssertionError as failure:
            for worker in self.workers.values():
                failure.add_note(worker.log_end(6_000))
            raise

    def create_connectors(self) -> None:
        source = {
            "connector.class": "Numbers$Source",
            "topic": "numbers",
            "topic.creation.default.partitions": "1",
            "topic.creation.default.replication.factor": "-1",
        }
        sink = {"connector.class": "Numbers$Sink", "topics": "numbers", "file": str(self._output)}
        self.until(lambda: self.rest("source/config", source))
        self.until(lambda: self.rest("sink/config", sink))
        self.until(lambda: len(self.numbers()) > 40)
        self.until(lambda: (self.rest("source/offsets") or {}).get("offsets"))

    def numbers(self) -> list[int]:
        """Return what the sink has written."""
        return [*map(int, self._output.read_text().split("\n")[:-1])]

    def wait_for_progress(self) -> None:
        before = max(self.numbers())
        self.until(lambda: max(self.numbers()) > before + 100)
        for name in ("source", "sink"):
            self.until(lambda x=name: self.task_of(x)["state"] == "RUNNING")

    def task_of(self, connector: str) -> dict:
        [task] = self.rest(f"{connector}/status")["tasks"]
        assert task["state"] != "FAILED", task["trace"]
        return task


@pytest.mark.timeout(900)
@pytest.mark.parametrize("exactly_once", [False, True])
async def test_a_source_and_a_sink_run_and_resume(node, tmp_path, exactly_once):
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{MODULE} required username="{SALES}/connect" password="sesame";',
    }
    clients = ("", "producer.", "consumer.", "admin.")
    settings = {one + key: value for one in clients for key, value in login.items()}
    settings |= EXACTLY_ONCE if exactly_once else {}

    def work() -> list[int]:
        with ExitStack() as stack:
            connect = Connect(stack, tmp_path, str(node.kafka_address), settings)
            first = connect.start_worker()
            connect.create_connectors()
            (worker := connect.workers.pop(first)).signal(signal.SIGTERM)
            worker.process.wait(WAIT_S)
            connect.start_worker()
            connect.wait_for_progress()
            return connect.numbers()

    async with client(node, "boss") as boss:
        await boss.admin.users.create("connect", "sesame", tenant="shop")
    rights = RIGHTS + EXACTLY_ONCE_RIGHTS * exactly_once
    await call(node, "boss", "create_acls", [acl("connect", *one) for one in rights])

    found = await asyncio.to_thread(work)

    assert {*found} == {*range(1, max(found) + 1)}
    assert found.count(1) == 1, "the source or the sink lost its offset"


def committed_numbers(brokers: Brokers, last: int) -> list[int]:
    """Return the source's committed records, at least up to `last`."""
    found = []
    with closing(Consumer(brokers.settings | {"group.id": "check"})) as consumer:
        consumer.assign([TopicPartition("numbers", 0, 0)])
        deadline_s = time.monotonic() + WAIT_S
        while last not in found and time.monotonic() < deadline_s:
            found += [int(x.value()) for x in consumer.consume(1_000, 0.2) if not x.error()]
    return found


@pytest.mark.timeout(1_200)
def test_a_source_is_exact_although_owners_coordinators_and_its_worker_die(tmp_path):
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        connect = Connect(stack, tmp_path, brokers.servers, EXACTLY_ONCE)
        for _ in range(2):
            connect.start_worker()
        connect.create_connectors()

        for topic in ("numbers-partition-0", brokers.transaction_topic(), topic_of("workers")):
            brokers.kill_owner(topic, connect.wait_for_progress)
        written = connect.numbers()
        assert written == [*range(1, len(written) + 1)]

        connect.workers.pop(connect.task_of("source")["worker_id"]).kill()
        connect.wait_for_progress()

        written = connect.numbers()  # a sink repeats records if its worker is killed
        stored = committed_numbers(brokers, last := max(written))
        print(f"{len(stored)} numbers committed, {len(written)} written up to {last}")
        assert stored == [*range(1, max(len(stored), last) + 1)]
        assert {*written} == {*range(1, last + 1)}
