"""Runs the programs of the documentation against a standalone server."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.server.standalone import Standalone

REPOSITORY = Path(__file__).resolve().parent.parent
URL_IN_README = "magnetar://127.0.0.1:6650"
READMES = "".join((REPOSITORY / name).read_text() for name in ("README.md", "client/README.md"))
_PROGRAMS = re.findall(r"^```python\n(.*?)^```", READMES, re.S | re.M)
[THREE_CLIENTS] = [program for program in _PROGRAMS if "import pika" in program]
EXAMPLES = [program for program in _PROGRAMS if program != THREE_CLIENTS]
"""The programs that use the SDK."""
THREE_CLIENTS_PRINT = re.findall(r"^print\(.*# (.*)", THREE_CLIENTS, re.M)
LIMIT_S = 60


def variables_of(printed: str) -> dict[str, str]:
    """Return the addresses that a standalone server has printed, as the programs read them."""
    return {
        "PULSAR_URL": re.findall(r"pulsar://\S+", printed)[0],
        "AMQP_URL": re.findall(r"amqp://\S+", printed)[0],
        "MQTT_PORT": re.findall(r"mqtt://\S+:(\d+)", printed)[0],
        "KAFKA_SERVERS": re.findall(r"Kafka's clients connect to (\S+)", printed)[0],
    }


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Run a new `magnetar standalone` and yield its URL."""
    server = Standalone(tmp_path_factory.mktemp("standalone"))
    printed = server.start(*(f"--{one}-port=0" for one in ("pulsar", "kafka", "amqp", "mqtt")))
    registry = f"http://127.0.0.1:{server.admin_port}/registry/public/default"
    variables = {**variables_of(printed), "SCHEMA_REGISTRY_URL": registry}
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        yield server.url
    assert server.kill(signal.SIGTERM, LIMIT_S) == 0


def three_clients_with(variables: Mapping[str, str]) -> str:
    """Return `THREE_CLIENTS` with the ports of `variables_of` for the usual ones."""
    ports = {"5672": "AMQP_URL", "1883": "MQTT_PORT", "9092": "KAFKA_SERVERS"}
    program, count = re.subn(
        "|".join(ports), lambda usual: variables[ports[usual[0]]].rpartition(":")[2], THREE_CLIENTS
    )
    assert count == len(ports)
    return program


def run(*command: str, url: str, given: str = "", limit_s: float = LIMIT_S) -> str:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(
        command,
        input=given,
        capture_output=True,
        text=True,
        timeout=limit_s,
        env={**os.environ, "MAGNETAR_SERVICE_URL": url, "PYTEST_ADDOPTS": ""},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
