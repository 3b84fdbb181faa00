"""RabbitMQ from conda-forge. A topic is a quorum queue with three members."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import pika

from bench.peers.servers import (
    System,
    install_from_conda_forge,
    run_tool,
    start_server,
    wait_for_port,
)
from bench.peers.servers.java import CACHE
from server.local.ports import LOOPBACK, free_port
from server.local.processes import Child, ProcessFailed

VERSION: Final = "4.2.5"
INSTALLED: Final = CACHE / f"rabbitmq-{VERSION}"
PROGRAMS: Final = INSTALLED / "lib" / "rabbitmq" / "sbin"
ON_LOOPBACK: Final = "-kernel inet_dist_use_interface {127,0,0,1}"
NO_BUSY_WAITING: Final = "+sbwt none +sbwtdcpu none +sbwtdio none"
"""Busy waiting would take CPU time from the other systems."""
FREQUENT_CHECKS: Final = "-rabbit channel_tick_interval 200"
"""Consumer timeouts are otherwise checked once a minute."""


class Node(NamedTuple):
    """A running node on loopback."""

    amqp_port: int
    http_port: int
    pid: int


def download_server() -> None:
    """Install RabbitMQ and its Erlang, unless that is done. This needs the network."""
    install_from_conda_forge(f"rabbitmq-server={VERSION}", INSTALLED)


def _start_port_mapper(stack: ExitStack, folder: Path, plugins: str = "") -> dict[str, str]:
    """Start Erlang's port mapper, and return the environment of the nodes and their tools."""
    download_server()
    port = free_port()
    (folder / "plugins").write_text(f"[{plugins}].")
    variables = {
        **os.environ,
        "PATH": f"{INSTALLED}/bin:{os.environ['PATH']}",
        "HOME": str(folder),
        "ERL_CRASH_DUMP": str(folder / "crash.dump"),
        "ERL_EPMD_ADDRESS": LOOPBACK,
        "ERL_EPMD_PORT": str(port),
        "RABBITMQ_CONF_ENV_FILE": str(folder / "absent"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"{ON_LOOPBACK} {NO_BUSY_WAITING}",
        "RABBITMQ_CTL_ERL_ARGS": ON_LOOPBACK,
        "RUNNING_UNDER_SYSTEMD": "true",  # makes the script exec the server
    }
    command = [str(INSTALLED / "bin" / "epmd")]
    wait_for_port(start_server(stack, folder / "epmd.log", command, variables), port)
    return variables


def _start_node(
    stack: ExitStack, data: Path, variables: dict[str, str], port: int, settings: str
) -> Child:
    data.with_suffix(".conf").write_text(
        f"listeners.tcp.default = {LOOPBACK}:{port}\n"
        f"vm_memory_high_watermark.absolute = 4GB\n{settings}\n"
    )
    own = {
        "RABBITMQ_NODENAME": f"{data.name}@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_CONFIG_FILE": str(data.with_suffix(".conf")),
        "RABBITMQ_MNESIA_BASE": str(data),
        "RABBITMQ_LOG_BASE": str(data),
    }
    command = [str(PROGRAMS / "rabbitmq-server")]
    node = start_server(stack, data.with_suffix(".log"), command, variables | own)
    wait_for_port(node, port)
    return node


@contextmanager
def single_node(folder: Path, *settings: str) -> Iterator[Node]:
    """Run one node with the management API. `settings` are lines of its configuration."""
    port, http_port = free_port(), free_port()
    lines = f"management.tcp.ip = {LOOPBACK}", f"management.tcp.port = {http_port}", *settings
    with ExitStack() as stack:
        plugins = "rabbitmq_management,rabbitmq_consistent_hash_exchange,rabbitmq_shovel"
        variables = _start_port_mapper(stack, folder, plugins)
        variables["RABBITMQ_SERVER_START_ARGS"] = FREQUENT_CHECKS
        node = _start_node(stack, folder / "node", variables, port, "\n".join(lines))
        wait_for_port(node, http_port)
        yield Node(port, http_port, node.pid)


@contextmanager
def running(folder: Path) -> Iterator[list[System]]:
    ports = [free_port() for _ in range(3)]
    joining = (
        "cluster_formation.peer_discovery_backend = classic_config\n"
        "cluster_formation.classic_config.nodes.1 = node-0@localhost"
    )
    with ExitStack() as stack:
        variables = _start_port_mapper(stack, folder)
        pids = [
            _start_node(stack, folder / f"node-{number}", variables, port, joining).pid
            for number, port in enumerate(ports)
        ]
        control = [str(PROGRAMS / "rabbitmqctl"), "-q", "-n", "node-0@localhost"]
        command = [*control, "cluster_status", "--formatter", "json"]
        nodes = json.loads(run_tool(command, variables))["running_nodes"]
        if len(nodes) != len(ports):
            raise ProcessFailed(f"RabbitMQ's cluster has only the nodes {nodes}")
        address = f"amqp://{LOOPBACK}:{ports[0]}/?heartbeat=0"
        queue = partial(quorum_queue, address)
        yield [System("RabbitMQ", VERSION, "rabbitmq", address, pids, queue, needs_warm_up=True)]


@contextmanager
def quorum_queue(address: str, name: str, _partitions: int) -> Iterator[None]:
    with pika.BlockingConnection(pika.URLParameters(address)) as connection:
        channel = connection.channel()
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        try:
            yield
        finally:
            channel.queue_delete(name)
