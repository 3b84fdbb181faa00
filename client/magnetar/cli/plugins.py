"""Loads the commands that other distributions add in the entry point group `magnetar.commands`."""

from __future__ import annotations

from importlib.metadata import EntryPoint, entry_points
from typing import Final

import typer

GROUP: Final = "magnetar.commands"
FORMER_SERVERS: Final = "magnetar-server"
"""The distribution that contained the servers before version 0.2.

It may still be installed. Its plug-in is skipped, because the server commands are now built in.
"""


def add_plugins(app: typer.Typer) -> None:
    """Let each plug-in register its commands. If a plug-in fails, report it and continue."""
    for entry_point in entry_points(group=GROUP):
        if _distribution(entry_point) == FORMER_SERVERS:
            continue
        try:
            entry_point.load()(app)
        except Exception as error:
            typer.echo(
                f"magnetar: cannot load the commands of {_distribution(entry_point)}"
                f" ({entry_point.value}): {type(error).__name__}: {error}",
                err=True,
            )


def _distribution(entry_point: EntryPoint) -> str:
    return entry_point.dist.name if entry_point.dist else "an unknown distribution"
