"""protocols.yml without an engine: its scripts and settings, run as local processes.

The host and each container have a loopback address of their own. A wrapper of `socat` stands in for
the engine's DNS, and another `forward-ports` for its published ports.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from itertools import count, islice
from pathlib import Path
from threading import Thread
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
import yaml

import magnetar.sync
from demo.cluster import READY, ProcessCluster, tree_environment
from demo.processes import start, stop
from magnetar.runtime.network import Address
from tests.broker.protocols.pulsar.cluster import Cluster, until
from tests.deploy.compose_file import DEPLOY, SERVICES
from tests.deploy.test_image_scripts import program
from tests.ports.drivers import DRIVERS, Login
from tests.programs import needs

PORTS = {"kafka": 9092, "pulsar": 6655, "amqp": 5672, "mqtt": 1883, "rocketmq": 8081}
"""As README.md gives them."""
PROJECT = "shop"
ONE_COPY = {"ensemble_size": "1", "write_quorum": "1", "ack_quorum": "1"}
NETWORK = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
HOST, FORWARDER = f"{NETWORK}.100", f"{NETWORK}.101"
BROKERS = {number: f"{NETWORK}.{number}" for number in (1, 3)}
"""Compose leaves such a gap when it has replaced a container."""


def interpolated(text: str, **variables: str) -> str:
    variables["COMPOSE_PROJECT_NAME"] = PROJECT
    return re.sub(r"\$\{(\w+)(?::-([^}]*))?}", lambda x: variables.get(x[1], x[2]), text)


def services_of(**variables: str) -> dict[str, Any]:
    text = interpolated((DEPLOY / "protocols.yml").read_text(), **variables)
    return yaml.safe_load(text)["services"]


def test_the_ports_are_published_on_loopback_by_default() -> None:
    services = services_of()

    assert {one.split(":")[0] for one in services["protocols"]["ports"]} == {"127.0.0.1"}
    for name in ("KAFKA_LISTENER", "PULSAR_LISTENER"):
        assert services["broker"]["environment"][name].startswith("external=127.0.0.1:")


def test_the_image_has_the_scripts() -> None:
    dockerfile = (DEPLOY / "Dockerfile").read_text()

    assert [x.name for x in (DEPLOY / "image").iterdir() if f"/{x.name} " not in dockerfile] == []


class Containers:
    """Starts commands as if each were in a container with the given address."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack
        names = {"broker": BROKERS[3]} | {f"{PROJECT}-broker-{x}": at for x, at in BROKERS.items()}
        resolve = "".join(f"s/^TCP:{name}:/TCP:{at}:/;" for name, at in names.items())
        # Other names get an unused address, so that no name server is asked.
        resolve += f"s/^TCP:[a-z][^:]*:/TCP:{NETWORK}.254:/"
        socat = f'{shutil.which("socat")} "$1,bind=$ADDRESS"'
        program(
            folder, "socat", f"""exec {socat} "$(echo "$2" | sed '{resolve}'),bind=$ADDRESS" """
        )
        program(folder, "magnetar", f'exec {shlex.quote(sys.executable)} -m magnetar "$@"')
        path = f"{folder}:{DEPLOY / 'image'}:{os.environ['PATH']}"
        self.environment = {**tree_environment(), "PATH": path}

    def start(self, address: str, command: list[str], **variables: str):
        log, variables = self._folder / f"{address}.log", self.environment | variables
        child = start(address, command, log, variables | {"ADDRESS": address})
        self._stack.callback(stop, [child])
        return child


class Running(NamedTuple):
    cluster: Cluster
    login: Login
    sdk: magnetar.sync.Client


def start_brokers(containers: Containers, added: dict[str, Any], secrets: Path, url: str) -> None:
    given = SERVICES["broker"]["environment"] | added
    del given["MAGNETAR_BROKER_METADATA_CREDENTIALS"]  # only ZooKeeper has a login
    given = {name: value for name, value in given.items() if value is not None}  # only from `.env`
    given = {name: re.sub("^/secrets", str(secrets), str(value)) for name, value in given.items()}
    children = [
        containers.start(
            address,
            SERVICES["broker"]["entrypoint"],
            **given | {"MAGNETAR_METADATA": url, "MAGNETAR_BROKER_HOST": address},
            REPLICA=str(number),
        )
        for number, address in BROKERS.items()
    ]
    for child in children:
        child.wait_until_ready(READY)


def start_forwarders(containers: Containers, service: dict[str, Any]) -> None:
    containers.start(FORWARDER, service["entrypoint"])
    published: dict[int, int] = {}
    for host, *ranges in (one.split(":") for one in service["ports"]):
        assert host == HOST
        bounds = ([*map(int, one.split("-"))] for one in ranges)
        published.update(zip(*(range(one[0], one[-1] + 1) for one in bounds), strict=True))
    rules = [f"{outer}={FORWARDER}:{inner}" for outer, inner in published.items()]
    containers.start(HOST, ["forward-ports", *rules])

    def is_listening(host: str, port: int) -> bool:
        with suppress(OSError), socket.create_connection((host, port)):
            return True
        return False

    for outer, inner in published.items():
        until(lambda a=outer, b=inner: is_listening(FORWARDER, b) and is_listening(HOST, a))


@pytest.fixture(scope="module")
def running(tmp_path_factory) -> Iterator[Running]:
    folder, secrets = tmp_path_factory.mktemp("protocols"), tmp_path_factory.mktemp("secrets")
    services = services_of(MAGNETAR_PROTOCOLS_HOST=HOST)
    with ExitStack() as stack:
        storage = ProcessCluster(folder / "storage", bookies=1, brokers=0, policies=ONE_COPY)
        url, containers = stack.enter_context(storage).metadata_url, Containers(folder, stack)
        subprocess.run(["create-secrets", secrets], env=containers.environment, check=True)
        start_brokers(containers, services["broker"]["environment"], secrets, url)
        start_forwarders(containers, services["protocols"])

        loop = stack.enter_context(closing(asyncio.new_event_loop()))
        (thread := Thread(target=loop.run_forever)).start()
        stack.callback(thread.join)
        stack.callback(loop.call_soon_threadsafe, loop.stop)
        cluster = Cluster(loop, stack)
        addresses = {f"{name}_address": Address(HOST, port) for name, port in PORTS.items()}
        cluster.nodes = [SimpleNamespace(**addresses)]
        token = (secrets / "admin.token").read_text().strip()
        sdk = magnetar.sync.Client(
            f"magnetar://{BROKERS[1]}:6650", authentication=magnetar.AuthenticationToken(token)
        )
        yield Running(cluster, Login("public", "admin", token=token), stack.enter_context(sdk))


def topic_of_each_broker(sdk: magnetar.sync.Client, prefix: str) -> list[str]:
    found: dict[str, str] = {}
    for topic in islice((f"{prefix}{number}" for number in count()), 100):
        sdk.create_producer(topic).close()
        found[sdk.admin.topics.stats(topic).owner] = topic
        if len(found) == len(BROKERS):
            return [*found.values()]
    raise AssertionError(f"only {[*found]} own topics")


@needs("socat", "bash")
@pytest.mark.extended
@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", PORTS)
def test_a_client_on_the_host_uses_the_topics_of_all_brokers(running: Running, protocol) -> None:
    with closing(DRIVERS[protocol](running.cluster, "public/default", running.login)) as client:
        for topic in topic_of_each_broker(running.sdk, protocol):
            client.declare(topic)
            poll, found = client.consume(topic, f"of-{topic}"), []

            client.publish(topic, b"hello")

            until(lambda poll=poll, found=found: found.extend(poll()) or found)
            assert found == [b"hello"]

        # In this test, a client could also reach an address that only containers can.
        connections = running.sdk.admin.connections.list(protocol=protocol).connections
        assert {Address.parse(one.address).host for one in connections} == {FORWARDER}
