"""`magnetar standalone --all-protocols`, in a network namespace because its ports are fixed."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.commands.servers import USUAL_PORTS
from tests.conftest import REPOSITORY
from tests.server.network_namespace import inside_namespace
from tests.server.processes import discard_log, magnetar, process, wait_until_ready
from tests.server.standalone import RUN_LIMIT_S

CONNECT = """
import socket, sys
print(*(port for port in sys.argv[1:] if not socket.socket().connect_ex(("127.0.0.1", int(port)))))
"""


@pytest.fixture(scope="module")
def inside() -> Iterator[tuple[str, ...]]:
    with inside_namespace() as words:
        yield words


@pytest.fixture(scope="module")
def printed(inside: tuple[str, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Run a server that has the option from a file, and another port for Kafka's clients."""
    file = tmp_path_factory.mktemp("standalone") / "magnetar.toml"
    file.write_text("[standalone]\nall_protocols = true\n")
    options = (f"--data={file.parent / 'data'}", f"--config={file}", "--kafka-port=9192")
    with process(*inside, *magnetar("standalone", *options)) as server:
        said = wait_until_ready(server)
        discard_log(server)
        yield said


def test_each_protocol_has_its_usual_port_unless_its_option_is_given(inside, printed) -> None:
    ports = ["6650", "6655", "9192", "5672", "1883", "8081"]

    accepting = subprocess.check_output(
        [*inside, sys.executable, "-c", CONNECT, *ports, "9092"], text=True, timeout=RUN_LIMIT_S
    )

    assert accepting.split() == ports
    assert printed.splitlines()[-8:] == [
        "the console is at http://127.0.0.1:8080/console",
        "Magnetar's clients connect to magnetar://127.0.0.1:6650",
        "Pulsar's clients connect to pulsar://127.0.0.1:6655",
        "Kafka's clients connect to 127.0.0.1:9192",
        "RabbitMQ's clients connect to amqp://127.0.0.1:5672",
        "MQTT clients connect to mqtt://127.0.0.1:1883",
        "RocketMQ's clients connect to 127.0.0.1:8081",
        "magnetar standalone ready on 127.0.0.1:6650",
    ]


@pytest.mark.usefixtures("printed")
@pytest.mark.parametrize("folder_exists", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_a_port_in_use_is_named_with_its_option(inside, tmp_path: Path, folder_exists) -> None:
    data = tmp_path if folder_exists else tmp_path / "data"
    free = [f"--{name}port=0" for name in ("", "http-", "pulsar-", "amqp-", "mqtt-")]

    done = subprocess.run(
        [*inside, *magnetar("standalone", f"--data={data}", *free)],
        env={**os.environ, "MAGNETAR_STANDALONE_ALL_PROTOCOLS": "true"},
        capture_output=True,
        text=True,
        timeout=RUN_LIMIT_S,
    )

    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stderr
    error = done.stderr.splitlines()[-1]
    assert "cannot listen on 127.0.0.1:8081: the port is in use" in error
    assert "choose another with --rocketmq-port" in error
    assert data.exists() is folder_exists


def test_the_manual_lists_the_usual_ports() -> None:
    page = (REPOSITORY / "docs/clients/README.md").read_text()
    listed = re.findall(r"\| `--(\w+)-port (\d+)` \|", page)

    assert {protocol: int(port) for protocol, port in listed} == USUAL_PORTS
