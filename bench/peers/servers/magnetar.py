"""Magnetar with ZooKeeper, three bookies and a broker: this tree, and an earlier revision."""

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from bench.peers.servers import System, run_tool, start_zookeeper
from bench.peers.servers.rabbitmq import quorum_queue
from bench.peers.workloads import SUBSCRIPTION
from magnetar import __version__, sync
from magnetar.cli.server_packages import SERVER_PACKAGES
from server.local.commands import ROOT
from server.local.process_cluster import ProcessCluster

LAST_RELEASE: Final = ("0.7.0", "bebb3e4d")
WITH_CLIENT: Final = {
    "magnetar": "",
    "kafka": " with Kafka's client",
    "pulsar": " with Pulsar's client",
    "rabbitmq": " with RabbitMQ's client",
}
"""The end of a system's name, for each client."""
_PACKAGES: Final = ("client", *SERVER_PACKAGES)


@contextmanager
def running(folder: Path, client: str = "magnetar") -> Iterator[list[System]]:
    """Run this tree's servers for the SDK, or for the client that a peer is measured with."""
    with _cluster(folder, f"Magnetar{WITH_CLIENT[client]}", __version__, {}, client) as system:
        yield [system]


@contextmanager
def running_last_release(
    folder: Path, client: str = "magnetar", revision: str | None = None
) -> Iterator[list[System]]:
    """Run the servers and the SDK of the last release or of another revision, from git."""
    version = revision or LAST_RELEASE[0]
    variables = unpack_last_release(folder, revision or LAST_RELEASE[1])
    name = f"Magnetar {version}{WITH_CLIENT[client]}"
    with _cluster(folder, name, version, variables, client) as system:
        yield [system]


def unpack_last_release(folder: Path, revision: str = LAST_RELEASE[1]) -> dict[str, str]:
    """Put the last release into `folder`, and return the environment in which a child runs it."""
    tree, archive = folder / "tree", folder / "tree.tar"
    tree.mkdir()
    run_tool(["git", "-C", str(ROOT), "archive", "-o", str(archive), revision, *_PACKAGES])
    run_tool(["tar", "-x", "-C", str(tree), "-f", str(archive)])
    return {
        "PYTHONPATH": os.pathsep.join(map(str, (tree, tree / "client", ROOT))),
        "PYTHONSAFEPATH": "1",  # or the current folder would come first
        "PYTHONDONTWRITEBYTECODE": "",
    }


@contextmanager
def _cluster(
    folder: Path, name: str, version: str, variables: Mapping[str, str], kind: str
) -> Iterator[System]:
    with ExitStack() as stack:
        zookeeper = start_zookeeper(stack, folder)
        metadata_url = f"zk://{zookeeper.address}/bench"
        cluster = stack.enter_context(
            ProcessCluster(
                folder,
                brokers=1,
                metadata_url=metadata_url,
                environment=variables,
                pulsar=kind == "pulsar",
                kafka=kind == "kafka",
                amqp=kind == "rabbitmq",
            )
        )
        client = stack.enter_context(sync.Client(cluster.service_url))
        pids = [zookeeper.pid, *(child.pid for child in cluster.children.values())]
        urls = {"pulsar": cluster.pulsar_url, "kafka": cluster.kafka_servers}
        url = cluster.amqp_url() if kind == "rabbitmq" else urls.get(kind, cluster.service_url)
        topic = partial(quorum_queue, url) if kind == "rabbitmq" else partial(_topic, client)
        brokers = [cluster.children[one].pid for one in cluster.broker_names]
        yield System(
            name, version, kind, url, pids, topic, environment=variables, broker_pids=brokers
        )


@contextmanager
def _topic(client: sync.Client, name: str, partitions: int) -> Iterator[None]:
    client.admin.topics.create(name, partitions=partitions if partitions > 1 else 0)
    if partitions == 1:
        client.admin.subscriptions.create(name, SUBSCRIPTION)
    try:
        yield
    finally:
        client.admin.topics.delete(name, force=True)
