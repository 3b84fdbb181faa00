"""A terminal, on which the user answers each question with the next of the given lines."""

from types import SimpleNamespace

import pytest
import typer

from magnetar.cli.admin import arguments


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The answers. Without one, the user presses only Enter."""
    answers: list[str] = []
    tty = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr(arguments, "sys", SimpleNamespace(stdin=tty))
    monkeypatch.setattr(typer, "prompt", lambda *_, **__: answers.pop(0) if answers else "")
    return answers
