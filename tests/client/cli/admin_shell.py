"""Runs `magnetar admin` in the test's process."""

import json
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from magnetar.cli.app import app
from magnetar.errors import MagnetarError


class Shell:
    """Runs commands under `magnetar admin`."""

    def __init__(self, url: str) -> None:
        self._url = url

    def run(self, line: str, *more: str) -> Result:
        command, verb, *rest = line.split()
        return CliRunner().invoke(app, ["admin", command, verb, *rest, *more, "--url", self._url])

    def text(self, line: str, *more: str) -> str:
        done = self.run(line, *more)
        assert done.exit_code == 0, (done.output, done.exception)
        return done.stdout

    def json(self, line: str, *more: str) -> Any:
        return json.loads(self.text(f"{line} --json", *more))

    def error(self, line: str, *more: str) -> MagnetarError:
        done = self.run(line, *more)
        assert isinstance(done.exception, MagnetarError), done.output
        return done.exception


@pytest.fixture
def shell(url: str) -> Shell:
    return Shell(url)
