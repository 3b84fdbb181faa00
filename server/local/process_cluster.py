"""A cluster of real processes on the loopback interface: metadata, bookies and brokers.

The demonstration, the benchmarks and the chaos tests use it. The metadata store is `magnetar
metadata`, the given `zookeeper`, or the caller's at `metadata_url`. The processes end with `stop`,
or with the program.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Self

from server.local.commands import READY, Role, Server, magnetar, tree_environment
from server.local.owner import owner_address
from server.local.ports import LOOPBACK, free_port
from server.local.processes import Child, ProcessFailed, deferred_interrupts, start, stop
from server.local.zookeeper import ZooKeeper, serves

INITIALIZE_LIMIT_S: Final = 30.0


class ProcessCluster:
    """A cluster with one process for each bookie and broker, and its data under `directory`."""

    def __init__(
        self,
        directory: Path,
        *,
        bookies: int = 3,
        brokers: int = 2,
        metadata_url: str = "",
        zookeeper: ZooKeeper | None = None,
        policies: Mapping[str, str] | None = None,
        environment: Mapping[str, str] | None = None,
        bookie_options: Sequence[str] = (),
        broker_options: Sequence[str] = (),
        pulsar: bool = False,
        kafka: bool = False,
        amqp: bool = False,
        mqtt: bool = False,
        rocketmq: bool = False,
    ) -> None:
        self.directory = directory
        self.metadata_url = metadata_url
        self._zookeeper = zookeeper
        self.children: dict[str, Child] = {}
        self._started: list[Child] = []
        self._policies = dict(policies or {})
        self.environment = {**tree_environment(), **(environment or {})}
        self._options = {"bookie": list(bookie_options), "broker": list(broker_options)}
        self._commands: dict[str, list[str]] = {}
        self.ports: dict[str, int] = {}
        self.admin_ports: dict[str, int] = {}
        self.pulsar_ports: dict[str, int] = {}
        self.kafka_ports: dict[str, int] = {}
        self.amqp_ports: dict[str, int] = {}
        self.mqtt_ports: dict[str, int] = {}
        self.rocketmq_ports: dict[str, int] = {}
        wanted = dict(pulsar=pulsar, kafka=kafka, amqp=amqp, mqtt=mqtt, rocketmq=rocketmq)
        self._served = {name: getattr(self, f"{name}_ports") for name in wanted if wanted[name]}
        self._bookies = [f"bookie-{number + 1}" for number in range(bookies)]
        self._brokers = [f"broker-{number + 1}" for number in range(brokers)]

    @property
    def bookie_names(self) -> tuple[str, ...]:
        return tuple(self._bookies)

    @property
    def broker_names(self) -> tuple[str, ...]:
        return tuple(self._brokers)

    @property
    def broker_addresses(self) -> tuple[str, ...]:
        return tuple(f"{LOOPBACK}:{self.ports[name]}" for name in self._brokers)

    @property
    def service_url(self) -> str:
        """The URL for clients, which lists all brokers."""
        return f"magnetar://{','.join(self.broker_addresses)}"

    @property
    def pulsar_url(self) -> str:
        """The URL for Pulsar's clients, if the cluster was created with `pulsar=True`."""
        return "pulsar://" + ",".join(f"{LOOPBACK}:{port}" for port in self.pulsar_ports.values())

    @property
    def kafka_servers(self) -> str:
        """The `bootstrap.servers` of Kafka's clients, if the cluster has `kafka=True`."""
        return ",".join(f"{LOOPBACK}:{port}" for port in self.kafka_ports.values())

    def amqp_url(self, broker: str = "") -> str:
        """Return the URL of a broker, by default the first, if the cluster has `amqp=True`."""
        return f"amqp://{LOOPBACK}:{self.amqp_ports[broker or self.broker_names[0]]}"

    async def owner_of(self, topic: str) -> str:
        """Return the name of the broker that serves the topic. Raises MagnetarError."""
        return self.broker_at(await owner_address(self.broker_addresses, topic))

    def broker_at(self, address: str) -> str:
        """Return the name of the broker that advertises this `host:port`. Raises KeyError."""
        for name in self._brokers:
            if address == f"{LOOPBACK}:{self.ports[name]}":
                return name
        raise KeyError(f"no broker of this cluster at {address}")

    def start(self) -> None:
        """Start all processes and wait until they are ready. Raises ProcessFailed."""
        self.directory.mkdir(parents=True, exist_ok=True)
        try:
            if not self.metadata_url:
                self._start_metadata()
            self._initialize()
            for name in self._bookies:
                self._start_node("bookie", name)
            self._await(self._bookies)
            for name in self._brokers:
                self._start_node("broker", name)
            self._await(self._brokers)
        except BaseException:
            self.stop()
            raise

    def _start_metadata(self) -> None:
        role: Role = "zookeeper" if self._zookeeper else "metadata"
        store = Server(role, role, free_port(), other_ports={})
        self.ports[role] = store.port
        self.metadata_url = store.metadata_url
        if self._zookeeper:
            self._launch(role, self._zookeeper.configure(self.directory / role, store.port))
        else:
            self._launch(role, store.command(self.directory, self.metadata_url))
        self._await([role])

    def _initialize(self) -> None:
        command = magnetar("cluster", "init", "--metadata", self.metadata_url)
        for name, value in self._policies.items():
            command += ["--policy", f"{name}={value}"]
        done = subprocess.run(
            command, env={**os.environ, **self.environment}, capture_output=True, text=True,
            timeout=INITIALIZE_LIMIT_S, check=False,
        )  # fmt: skip
        if done.returncode:
            raise ProcessFailed(f"magnetar cluster init failed: {done.stdout}{done.stderr}")

    def _start_node(self, role: Role, name: str) -> None:
        served = {"http": self.admin_ports, **(self._served if role == "broker" else {})}
        server = Server(name, role, free_port(), {protocol: free_port() for protocol in served})
        self.ports[name] = server.port
        for protocol, ports in served.items():
            ports[name] = server.other_ports[protocol]
        self._launch(name, server.command(self.directory, self.metadata_url) + self._options[role])

    def _launch(self, name: str, command: Sequence[str]) -> None:
        log = self.directory / f"{name}.log"
        if log.exists():
            log.replace(self.directory / f"{name}.log.previous")
        self._commands[name] = list(command)
        with deferred_interrupts():
            child = start(name, command, log, self.environment)
            self.children[name] = child
            self._started.append(child)

    def _await(self, names: Sequence[str]) -> None:
        for name in names:
            if name == "zookeeper":
                self.children[name].wait_until(lambda: serves(self.ports["zookeeper"]))
            else:
                self.children[name].wait_until_ready(READY)

    def kill(self, name: str) -> int:
        """Kill one process with SIGKILL and return its id."""
        child = self.children[name]
        child.kill()
        return child.pid

    def restart(self, name: str, *more: str) -> None:
        """Restart a process with its old data, ports and name, adding the options in `more`."""
        stop([self.children[name]])
        self._launch(name, [*self._commands[name], *more])
        self._await([name])

    def start_again(self, *names: str) -> None:
        """Start stopped processes, all at once."""
        for name in names:
            self._launch(name, self._commands[name])
        self._await(names)

    def add_bookies(self, count: int) -> None:
        names = [f"bookie-{len(self._bookies) + number + 1}" for number in range(count)]
        self._bookies += names
        for name in names:
            self._start_node("bookie", name)
        self._await(names)

    def add_brokers(self, count: int) -> None:
        names = [f"broker-{len(self._brokers) + number + 1}" for number in range(count)]
        self._brokers += names
        for name in names:
            self._start_node("broker", name)
        self._await(names)

    def stop(self) -> None:
        """Stop every process that this cluster has started: brokers first, metadata last."""
        rank = {**dict.fromkeys(self._brokers, 0), **dict.fromkeys(self._bookies, 1)}
        for wanted in (0, 1, 2):
            stop(child for child in self._started if rank.get(child.name, 2) == wanted)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
