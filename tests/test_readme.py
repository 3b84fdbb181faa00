"""The examples of both README files, run as they are written against a standalone server."""

from __future__ import annotations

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


def test_the_first_command_opens_the_ports_of_the_first_program(tmp_path: Path) -> None:
    (command,) = re.findall(r"^    magnetar (standalone .*)", READMES, re.M)
    arguments = command.replace("/tmp/magnetar", str(tmp_path / "data")).split()

    with inside_namespace() as inside, process(*inside, *magnetar(*arguments)) as server:
        wait_until_ready(server)
        discard_log(server)
        printed = run(*inside, sys.executable, "-c", THREE_CLIENTS, url=URL_IN_README)

    assert printed.splitlines() == THREE_CLIENTS_PRINT


def test_the_quick_start_prints_what_each_sample_has_sent(url: str) -> None:
    shell = re.findall(r"^Magnetar also has clients.*\n\n((?:    .*\n)+)", READMES, re.M)[0]
    activate = f'PATH="{Path(sys.executable).parent}:$PATH"\n'

    assert run("bash", "-ec", activate + shell, url=url).splitlines()[-3:] == [
        "one",
        "two",
        "three",
    ]
    assert run_python(EXAMPLES[0], url).startswith("b'hello' ")


@pytest.mark.parametrize("example", EXAMPLES[1:], ids=range(1, len(EXAMPLES)))
def test_python_example_runs(example: str, url: str) -> None:
    run_python(example, url)
