"""Servers of the previous release, beside servers of this tree."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import permutations
from pathlib import Path

from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.releases import unpack

NAMESPACE = "public/default"
PREVIOUS = "0.7.0"


@contextmanager
def server(
    log: Path, *arguments: str, environment: Mapping[str, str] | None = None, http_port: int = 0
) -> Iterator[str]:
    """Run a standalone server or a broker, by default of this tree, and yield its URL."""
    port = free_port()
    command = magnetar(*arguments, f"--port={port}", f"--http-port={http_port or free_port()}")
    child = start(log.stem, command, log, {**tree_environment(), **(environment or {})})
    try:
        child.wait_until_ready(READY)
        yield f"magnetar://{LOOPBACK}:{port}"
    finally:
        stop([child])


def site(folder: Path, name: str, *options: str, release: str = PREVIOUS):
    """Run a standalone server. The one named "old" is of the release."""
    environment = unpack(release, folder / "release") if name == "old" else None
    arguments = ("standalone", f"--data={folder / name}", *options)
    return server(folder / f"{name}.log", *arguments, environment=environment)


def old_cluster(folder: Path, **options) -> ProcessCluster:
    """Return a cluster of the previous release, whose one broker is "broker-1"."""
    environment = unpack(PREVIOUS, folder / "release")
    return ProcessCluster(folder / "cluster", brokers=1, environment=environment, **options)


def new_broker(cluster: ProcessCluster, *options: str, http_port: int = 0):
    """Add the broker "new", of this tree, to a cluster."""
    arguments = ("broker", f"--metadata={cluster.metadata_url}", "--id=new", *options)
    return server(cluster.directory / "new.log", *arguments, http_port=http_port)


async def join(clients, urls, source) -> None:
    for name in clients:
        await clients[name].admin.clusters.rename(name)
    for name, other in permutations(clients):
        await clients[name].admin.clusters.create(other, urls[other])
    policies = {"replication_clusters": "old,new", "active_cluster": source}
    await clients[source].admin.policies.set(policies, namespace=NAMESPACE)
