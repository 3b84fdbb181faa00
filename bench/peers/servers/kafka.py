"""Three Kafka nodes, each a broker and a KRaft controller, with min.insync.replicas=2.

By default, Kafka confirms a message before it is on any disk. The topics of the second system have
flush.messages=1, so that each replica syncs first.
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from confluent_kafka.admin import AdminClient, NewTopic

from bench.peers.servers import System, run_tool, start_server, wait_for_port, write_properties
from bench.peers.servers.java import download, java
from server.local.ports import LOOPBACK, free_port

VERSION: Final = "4.4.0"
NODES: Final = (1, 2, 3)
CLUSTER_ID: Final = "MagnetarBenchmarkPeerA"
GC_OPTIONS: Final = ("-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35")


def download_server() -> str:
    return download(
        f"kafka-{VERSION}",
        f"org.apache.kafka:kafka_2.13:{VERSION}",
        "org.apache.logging.log4j:log4j-slf4j-impl:2.25.5",
    )


@contextmanager
def running(
    folder: Path, more_settings: Mapping[str, object] | None = None
) -> Iterator[list[System]]:
    jars = download_server()
    ports, controllers = ({node: free_port() for node in NODES} for _ in range(2))
    command, children = java(folder, jars, "1g", *GC_OPTIONS), {}
    with ExitStack() as stack:
        for node in NODES:
            values = {**_settings(folder, node, ports[node], controllers), **(more_settings or {})}
            settings = write_properties(folder / f"{node}.properties", values)
            run_tool(
                [*command, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings]
            )
        for node in NODES:
            main = [*command, "kafka.Kafka", str(folder / f"{node}.properties")]
            children[node] = start_server(stack, folder / f"kafka-{node}.log", main)
        for node in NODES:
            wait_for_port(children[node], ports[node])
        address = ",".join(f"{LOOPBACK}:{port}" for port in ports.values())
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
        pids = [child.pid for child in children.values()]
        yield [
            System(name, VERSION, "kafka", address, pids, partial(_topic, admin, config), warm)
            for name, config, warm in (
                ("Kafka", {}, True),
                ("Kafka with fsync", {"flush.messages": "1"}, False),
            )
        ]


def _settings(
    folder: Path, node: int, port: int, controllers: Mapping[int, int]
) -> dict[str, object]:
    voters = (f"{voter}@{LOOPBACK}:{at}" for voter, at in controllers.items())
    return {
        "process.roles": "broker,controller",
        "node.id": node,
        "controller.quorum.voters": ",".join(voters),
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{LOOPBACK}:{port},CONTROLLER://{LOOPBACK}:{controllers[node]}",
        "log.dirs": folder / f"data-{node}",
        "min.insync.replicas": 2,
        "offsets.topic.num.partitions": 3,
        "group.initial.rebalance.delay.ms": 0,
        "log.segment.delete.delay.ms": 0,
        "log.initial.task.delay.ms": 0,
    }


@contextmanager
def _topic(
    admin: AdminClient, config: dict[str, str], name: str, partitions: int
) -> Iterator[None]:
    # One node leads all partitions, as one broker owns them in the other systems.
    topic = NewTopic(name, partitions, replica_assignment=[[*NODES]] * partitions, config=config)
    admin.create_topics([topic])[name].result(120)
    try:
        yield
    finally:
        admin.delete_topics([name])[name].result(120)
