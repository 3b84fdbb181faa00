"""Share consumers process every record, whatever is killed, and Kafka's tools manage the group."""

import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import Producer

from bench.peers.servers import start_server
from bench.peers.servers.java import java
from broker.features.groups.coordinator import topic_of
from server.local.processes import Child
from tests.interop.kafka_clients.failures import WAIT_S, Brokers
from tests.interop.kafka_clients.programs import streams_jars, tool_jars
from tests.interop.kafka_clients.tools import run

pytestmark = pytest.mark.timeout(900)

QUICK = "-XX:TieredStopAtLevel=1"


class Jobs:
    """Writes numbered records, and reads what the workers print."""

    def __init__(self, settings: dict, log: Path) -> None:
        self._producer, self._log = Producer(settings | {"enable.idempotence": True}), log
        self._read_bytes, self.sent = 0, 0
        self.errors, self.processed, self.confirmed = set(), set(), set()

    def run_until(self, condition, worker: Child, *, writes: bool = True) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline_s and worker.alive, worker.log_end(6_000)
            for _ in range(5 * writes):
                value, index = str(self.sent), self.sent % 3
                self._producer.produce("jobs", value, partition=index, on_delivery=self._delivered)
                self.sent += 1
            self._producer.poll(0)
            time.sleep(0.02)
            self._read()

    def wait_for_progress(self, worker: Child) -> None:
        """Return when a record that is not yet written was accepted in each partition."""
        wanted = {*range(self.sent + 300, self.sent + 330)}
        self.run_until(lambda: len({x % 3 for x in wanted & self.confirmed}) == 3, worker)

    def _delivered(self, error, _message) -> None:
        self.errors.add(error)

    def _read(self) -> None:
        new = self._log.read_bytes()[self._read_bytes :].rpartition(b"\n")
        self._read_bytes += len(new[0] + new[1])
        for kind, _, value in (one.partition(" ") for one in new[0].decode().splitlines()):
            if kind == "processed":
                assert int(value) not in self.confirmed, "it came again after its acceptance"
                self.processed.add(int(value))
            elif kind == "confirmed":
                self.confirmed.add(int(value))


def worker_command(language: str, folder: Path, servers: str) -> list[str]:
    here = Path(__file__).parent
    if language == "python":
        return [sys.executable, str(here / "share_worker.py"), servers]
    return [*java(folder, streams_jars(), "256m", QUICK), str(here / "ShareWorker.java"), servers]


@pytest.mark.parametrize("language", ["java", "python"])
def test_no_record_is_lost_although_an_owner_the_coordinator_and_the_member_die(language, tmp_path):
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        brokers.create("jobs")
        brokers.admin.subscriptions.create("jobs", "workers")
        command, log = worker_command(language, tmp_path, brokers.servers), tmp_path / "worker.log"
        worker, jobs = start_server(stack, log, command), Jobs(brokers.settings, log)
        jobs.wait_for_progress(worker)

        for topic in ("jobs-partition-0", topic_of("workers")):
            brokers.kill_owner(topic, lambda: jobs.wait_for_progress(worker))
            jobs.wait_for_progress(worker)
        jobs.run_until(lambda: jobs.processed - jobs.confirmed, worker)
        worker.kill()
        worker = start_server(stack, log, command)
        jobs.wait_for_progress(worker)

        def is_done() -> bool:
            backlog = brokers.admin.subscriptions.stats("jobs", "workers").backlog_messages
            return len(jobs.processed) == jobs.sent and not backlog

        jobs.run_until(is_done, worker, writes=False)
        print(f"{jobs.sent} records, {len(jobs.confirmed)} with a confirmed acceptance")
        assert jobs.errors == {None}


def test_kafkas_tools_configure_consume_describe_reset_and_delete(servers):
    def tool(name: str, options: str) -> list[list[str]]:
        command = "java", QUICK, "-cp", tool_jars(), f"org.apache.kafka.tools.{name}"
        output = run(*command, "--bootstrap-server", servers, *options.split())
        return [line.split() for line in output.splitlines()]

    def groups(options: str) -> list[list[str]]:
        return tool("consumer.group.ShareGroupCommand", options)

    def lag() -> int:
        return sum(int(x[-1]) for x in groups("--describe --group pool") if x[:1] == ["pool"])

    producer = Producer({"bootstrap.servers": servers})
    for number in range(10):
        producer.produce("tasks", str(number))
    assert not producer.flush(WAIT_S)
    reset = "--add-config share.auto.offset.reset=earliest"
    tool("ConfigCommand", f"--alter --group pool {reset}")

    options = "--topic tasks --group pool --max-messages 10"
    lines = tool("consumer.ConsoleShareConsumer", options)

    assert sorted(lines) == [[str(number)] for number in range(10)]
    assert ["pool"] in groups("--list") and lag() == 0
    groups("--reset-offsets --group pool --topic tasks --to-earliest --execute")
    assert lag() == 10
    groups("--delete --group pool")
    assert ["pool"] not in groups("--list")
