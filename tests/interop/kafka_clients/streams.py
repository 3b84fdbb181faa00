"""Starts Kafka Streams applications, and makes their input."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

from bench.peers.servers import start_server
from bench.peers.servers.java import java
from server.local.processes import Child
from tests.interop.kafka_clients.failures import Input
from tests.interop.kafka_clients.programs import streams_jars

WORDS = [f"word{number}" for number in range(30)]


def start_streams(stack: ExitStack, log: Path, program: str, servers: str, *more: str) -> Child:
    command = java(log.parent, streams_jars(), "256m", "-XX:TieredStopAtLevel=1")
    command += [str(Path(__file__).with_name(program)), servers, str(log.parent / "state"), *more]
    return start_server(stack, log, command)


def lines() -> Iterator[Input]:
    """Yield the input of WordCount.java."""
    random, counts = Random(1), Counter()
    while True:
        results = []
        for word in (line := random.choices(WORDS, k=5)):
            counts[word] += 1
            results.append((word, str(counts[word])))
        yield {"topic": "lines", "value": " ".join(line)}, results
