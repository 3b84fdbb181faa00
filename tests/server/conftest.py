"""Fixtures for the tests of the server commands."""

import functools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import pytest
import typer

from magnetar.cli.app import app

Started = Callable[[], AbstractAsyncContextManager[str]]


_commands = functools.cache(typer.main.get_command)


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Started]:
    """Runs a server's command up to where its process would begin."""
    made: list[Started] = []
    monkeypatch.setattr("server.commands.servers._prepare_process", lambda _level, _format: None)
    monkeypatch.setattr("server.process.run", made.append)

    def command(*arguments: str) -> Started:
        _commands(app).main([*arguments], standalone_mode=False)
        return made.pop()

    return command
