"""Runs the Java clients of Pulsar, Kafka and RabbitMQ in one JVM, which stays warm between runs."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, TextIO

from bench.peers.servers import System, kafka, pulsar, run_tool, start_server
from bench.peers.servers.java import download
from bench.peers.workloads import KEYS, SUBSCRIPTION, Workload
from server.local.processes import Child

ARTIFACTS: Final = {
    "pulsar": f"org.apache.pulsar:pulsar-client:{pulsar.VERSION}",
    "kafka": f"org.apache.kafka:kafka-clients:{kafka.VERSION}",
    "rabbitmq": "com.rabbitmq:amqp-client:5.26.0",
}


@dataclass(frozen=True, slots=True)
class JavaClients:
    """The running `Load.java`."""

    child: Child
    commands: TextIO

    def start(self, role: str, system: System, topic: str, load: Workload, counters: Path) -> None:
        """Start the producers or the consumers of one run."""
        values = asdict(load) | {
            "role": role,
            "client": system.client,
            "address": system.address,
            "topic": topic,
            "subscription": SUBSCRIPTION,
            "keys": KEYS,
            "has_keys": load.has_keys,
            "has_latencies": load.has_latencies,
            "counters": counters,
        }
        pairs = (f"{name}={value}" for name, value in values.items())
        print(*pairs, sep="\t", file=self.commands, flush=True)


@contextmanager
def running(folder: Path) -> Iterator[JavaClients]:
    """Download the clients, compile the program, and start it."""
    jars = [
        download("-".join(artifact.split(":")[1:]), artifact) for artifact in ARTIFACTS.values()
    ]
    class_path = os.pathsep.join([str(folder / "classes"), *jars])
    sources = map(str, Path(__file__).parent.glob("*.java"))
    run_tool(["javac", "-d", str(folder / "classes"), "-cp", class_path, *sources])
    os.mkfifo(pipe := folder / "commands")
    options = ["-Xmx1g", "-XX:+UseSerialGC", *pulsar.OPTIONS]
    with ExitStack() as stack:
        # With both ends open here, opening does not wait for the reader.
        commands = stack.enter_context(os.fdopen(os.open(pipe, os.O_RDWR), "w"))
        command = ["java", *options, "-cp", class_path, "Load", str(pipe)]
        yield JavaClients(start_server(stack, folder / "java-clients.log", command), commands)
