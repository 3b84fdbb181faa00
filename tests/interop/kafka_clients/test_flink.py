"""Flink's sink with the transaction naming `POOLING` writes each record once."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from bench.peers.servers import start_server
from bench.peers.servers.java import java
from server.local.processes import Child
from tests.interop.kafka_clients.failures import Brokers, Input, Traffic
from tests.interop.kafka_clients.programs import flink_jars


def numbers() -> Iterator[Input]:
    for number in count():
        key = str(number % 10)
        value = f"{key}-{number}"
        yield {"topic": "input", "key": key, "value": value}, [(key, value)]


def last_checkpoint(folder: Path) -> Path:
    complete = (one.parent for one in folder.glob("*/chk-*/_metadata"))
    return max(complete, key=lambda one: int(one.name.removeprefix("chk-")))


@pytest.mark.timeout(1_200)
def test_a_copy_is_exact_although_an_owner_a_coordinator_and_the_job_die(tmp_path):
    source, checkpoints = Path(__file__).with_name("FlinkCopy.java"), tmp_path / "checkpoints"
    subprocess.run(["javac", "-cp", flink_jars(), "-d", tmp_path / "classes", source], check=True)
    options = "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={tmp_path}"
    command = java(tmp_path, f"{flink_jars()}:{tmp_path}/classes", "384m", *options)
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        brokers.create("input", "output")
        traffic = Traffic(stack, brokers.settings, numbers(), "output")
        has_open_results = brokers.watch_transactions("output")

        def start(number: int, *checkpoint: str) -> Child:
            arguments = "FlinkCopy", brokers.servers, str(checkpoints), *checkpoint
            return start_server(stack, tmp_path / f"flink-{number}.log", [*command, *arguments])

        def progress() -> None:
            traffic.wait_for_progress(job)

        job = start(0)
        progress()
        for number, topic in enumerate((brokers.transaction_topic(), "output-partition-0"), 1):
            brokers.kill_owner(topic, progress)
            traffic.run_until(has_open_results, job)
            job.kill()
            job = start(number, str(last_checkpoint(checkpoints)))
            progress()

        traffic.check(job)
