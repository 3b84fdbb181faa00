"""The examples of both README files, run as they are written against a standalone server."""

import os
import re
import sys
from pathlib import Path

import pytest

from tests.documented_programs import (
    EXAMPLES,
    READMES,
    THREE_CLIENTS,
    THREE_CLIENTS_PRINT,
    URL_IN_README,
    run,
    three_clients_with,
    url,
)
from tests.programs import needs
from tests.server.network_namespace import inside_namespace
from tests.server.processes import discard_log, magnetar, process, wait_until_ready

__all__ = ["url"]


def run_python(example: str, url: str) -> str:
    assert URL_IN_README in example
    return run(sys.executable, "-W", "error", "-c", example.replace(URL_IN_README, url), url=url)


def test_what_mqtt_publishes_is_read_by_kafka_and_rabbitmq_in_each_run(url: str) -> None:
    program = three_clients_with(os.environ)

    for _ in range(2):
        assert run(sys.executable, "-c", program, url=url).splitlines() == THREE_CLIENTS_PRINT


def test_the_standalone_command_opens_the_ports_of_the_three_clients(tmp_path: Path) -> None:
    (command,) = re.findall(r"^    magnetar (standalone .*)", READMES, re.M)
    arguments = command.replace("/tmp/magnetar", str(tmp_path / "data")).split()

    with inside_namespace() as inside, process(*inside, *magnetar(*arguments)) as server:
        wait_until_ready(server)
        discard_log(server)
        printed = run(*inside, sys.executable, "-c", THREE_CLIENTS, url=URL_IN_README)

    assert printed.splitlines() == THREE_CLIENTS_PRINT


def test_the_first_commands_publish_and_consume(url: str) -> None:
    commands = re.findall(r"^    magnetar ((?:produce|consume) .*)", READMES, re.M)

    printed = [
        run("bash", "-c", f'"{sys.executable}" -m magnetar {one}', url=url) for one in commands
    ]

    assert printed[1] == commands[1].rpartition("# ")[2] + "\n"


def test_the_sdk_example_prints_what_it_has_sent(url: str) -> None:
    assert run_python(EXAMPLES[0], url) == "b'hello'\n"


@needs("curl")
def test_the_rest_example_prints_the_grant(url: str) -> None:
    [shell] = re.findall(r"^(    api\(\) .*\n(?:    .*\n)+)", READMES, re.M)
    address = os.environ["SCHEMA_REGISTRY_URL"].split("/")[2]
    script = "export MAGNETAR_TOKEN=any no_proxy=*\n" + shell.replace("127.0.0.1:8080", address)

    assert run("bash", "-ec", script, url=url) == shell.rpartition("# ")[2].strip()


@pytest.mark.parametrize("example", EXAMPLES[1:], ids=range(1, len(EXAMPLES)))
def test_python_example_runs(example: str, url: str) -> None:
    run_python(example, url)
