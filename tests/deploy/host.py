"""A Compose cluster with all protocols, as the programs on the engine's machine use it."""

import json
import os
import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.http.console.first_programs import program_in
from tests.chaos.protocol_clients import POLL_MS, PROTOCOLS, Family
from tests.deploy.compose_file import COMPOSE, DEPLOY
from tests.deploy.project import Project, free_range, output_of

PROGRAMS = ("sdk", "cli", "http", "pulsar", "kafka", "rabbitmq", "mqtt")
"""Those of the page Connect. RocketMQ's real client runs only in `tests/interop`."""


class Host:
    """Has the addresses under the names that `protocol_clients` reads from a `ProcessCluster`."""

    def __init__(self, *files: str, **variables: str) -> None:
        self.ports = {name: free_port() for name in (*PROTOCOLS, "http")}
        self.project = Project(
            COMPOSE,
            *(DEPLOY / name for name in ("protocols.yml", *files)),
            MAGNETAR_KAFKA_BROKER_PORTS=free_range(5),
            MAGNETAR_PULSAR_BROKER_PORTS=free_range(5),
            **{f"MAGNETAR_{name.upper()}_PORT": str(port) for name, port in self.ports.items()},
            **variables,
        )
        self.service_url = self.project.url()
        self.pulsar_url = f"pulsar://{LOOPBACK}:{self.ports['pulsar']}"
        self.kafka_servers = f"{LOOPBACK}:{self.ports['kafka']}"
        self.amqp_ports = {"proxy": self.ports["amqp"]}
        self.mqtt_ports = {"proxy": self.ports["mqtt"]}
        self.rocketmq_ports = {"proxy": self.ports["rocketmq"]}
        self.token = ""
        self.authority = ""

    @contextmanager
    def up(self) -> Iterator[Host]:
        with self.project.up("--wait"):
            self.token = self.project.token()
            yield self

    def request(self, path: str, body: object = None, token: str = "") -> str:
        request = Request(
            f"{'https' if self.authority else 'http'}://{LOOPBACK}:{self.ports['http']}{path}",
            data=None if body is None else json.dumps(body).encode(),
            headers={
                "Authorization": f"Bearer {token or self.token}",
                "Content-Type": "application/json",
            },
        )
        context = ssl.create_default_context(cafile=self.authority) if self.authority else None
        try:
            with urlopen(request, timeout=60, context=context) as response:
                return response.read().decode()
        except HTTPError as error:
            with error:
                raise OSError(f"{error}: {error.read()!r}") from None
        except HTTPException as error:
            raise OSError(repr(error)) from error

    def run_first_program(self, client: str) -> None:
        program = program_in(self.request(f"/console/connect?client={client}&login=token"))
        assert LOOPBACK in program
        printed = output_of(
            *(("sh", "-ec") if client in ("cli", "http") else (sys.executable, "-c")),
            program,
            MAGNETAR_TOKEN=self.token,
            MAGNETAR_TLS_TRUST_CERTS=self.authority,
            PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        )
        assert "hello" in printed.splitlines(), (client, printed)


class Rest(Family):
    stores_once = reads_in_order = False

    def open(self) -> None:
        self._path = f"/messaging/v1/{self.topic.replace('://', '/')}"
        self.read()  # creates the subscription

    def write(self, payload: bytes) -> None:
        body = {"messages": [{"payload": payload.decode()}]}
        self.cluster.request(f"{self._path}/publish", body, self.writer)

    def read(self) -> list[bytes]:
        path = f"{self._path}/subscription/rest"
        options = {"maxMessages": 100, "waitMs": POLL_MS, "leaseMs": 10_000}
        response = self.cluster.request(f"{path}/receive", options, self.reader)
        messages = json.loads(response)["messages"]
        if ids := [message["ackId"] for message in messages]:
            with suppress(OSError):
                self.cluster.request(f"{path}/acknowledge", {"ackIds": ids}, self.reader)
        return [message["payload"].encode() for message in messages]
