"""The commands of `magnetar` by name, of which those of servers are loaded on first use.

Other commands thus start faster, and a worker can import its own module called `server`.
"""

from collections.abc import Iterator, Mapping, MutableMapping
from importlib import import_module
from typing import Any, Final, override

import typer

SERVER_MODULE: Final = "server.commands.tree"
SERVER_COMMANDS: Final = (
    *("standalone", "broker", "bookie", "metadata", "cluster", "config", "users", "local"),
    *("fsck", "ledger", "backup", "restore"),
)
"""The first words of the commands in that module."""


class CommandTable(MutableMapping[str, Any]):
    """Loads the servers' commands when one of them is looked up, or all commands are listed."""

    def __init__(self, commands: Mapping[str, Any]) -> None:
        self._commands = {**commands}
        self._is_complete = False

    def would_load(self, name: str) -> bool:
        """Return whether looking up this name would load the servers' commands."""
        return not self._is_complete and name.partition(" ")[0] in SERVER_COMMANDS

    @override
    def __getitem__(self, name: str) -> Any:
        return (self._all() if self.would_load(name) else self._commands)[name]

    @override
    def __setitem__(self, name: str, command: Any) -> None:
        self._commands[name] = command

    @override
    def __delitem__(self, name: str) -> None:
        del self._all()[name]

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._all())

    @override
    def __len__(self) -> int:
        return len(self._all())

    def _all(self) -> dict[str, Any]:
        if not self._is_complete:
            from magnetar.cli.server_packages import load_server_packages

            load_server_packages()
            self._commands |= typer.main.get_group(import_module(SERVER_MODULE).app).commands
            self._is_complete = True
        return self._commands
