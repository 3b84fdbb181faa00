"""A terminal on which the user presses Ctrl-C as soon as a command waits."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from magnetar.cli.admin import discards


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_seconds: float) -> None:
        raise KeyboardInterrupt

    tty = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr(discards, "sys", SimpleNamespace(stdin=tty, stderr=tty))
    monkeypatch.setattr(discards, "time", SimpleNamespace(sleep=interrupt))
