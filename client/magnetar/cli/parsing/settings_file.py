"""The TOML file of `--config`.

The file has one table per command, which holds that command's options. The table of a server
command may also hold the settings that `magnetar config show` lists.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import typer

from magnetar.cli.command_table import CommandTable
from magnetar.cli.parsing.words import canonical_spelling
from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of
from magnetar.setting import RawSetting

_HEADER: Final = re.compile(r"\s*\[\s*([^\[\]]+?)\s*\]\s*(?:#.*)?$")
_PART: Final = re.compile(r"""[\w-]+|"[^"]*"|'[^']*'""")
_KEY: Final = re.compile(rf"\s*((?:{_PART.pattern})(?:\s*\.\s*(?:{_PART.pattern}))*)\s*=")
_COMMAND_LINE_ONLY: Final = (
    "--config",
    "--context",
    "--set",
    "--help",
    "--version",
    "--install-completion",
    "--show-completion",
)
"""The options that cannot be set in a file."""


class SettingsFile:
    """A parsed settings file.

    Raises BadParameter if the file is unreadable or has an unknown option. Server settings are not
    checked here. They are defined in the server packages, which only a server process imports.
    """

    def __init__(self, path: Path, root: Any) -> None:
        import tomllib

        self._path = path
        try:
            text = text_of(path, max_mib=1)
            tables = tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            raise typer.BadParameter(
                f"cannot read {path}: {error}; check that strings and values with a unit are in"
                ' quotes, as in "64 MiB"'
            ) from error
        except InvalidArgument as error:
            raise typer.BadParameter(str(error)) from error
        except ValueError as error:
            raise typer.BadParameter(f"cannot read {path}: {error}") from error
        self._lines = dict(_places(text))
        self._settings: dict[str, list[RawSetting]] = {}
        self.options = self._known(root, tables, ())
        """The option values by command, in the form of Click's `default_map`."""

    def settings(self, command: str) -> list[RawSetting]:
        """Return the server settings in a command's table.

        Every key that is not an option of the command counts as a server setting.
        """
        return self._settings.get(command, [])

    def place(self, *path: str) -> str:
        """Return the file name and line number of a key, for error messages.

        `path` is the names of the enclosing tables, followed by the key.
        """
        above = (path[:end] for end in range(len(path), 0, -1))
        line = next((self._lines[key] for key in above if key in self._lines), 0)
        return f"{self._path}, line {line}" if line else str(self._path)

    def _known(
        self, command: Any, table: Mapping[str, Any], path: tuple[str, ...]
    ) -> dict[str, Any]:
        """Validate a command's table, and return its values by subcommand and option name."""
        parts = getattr(command, "commands", {})
        options = {
            one.name: one for one in command.params if not {*one.opts} & {*_COMMAND_LINE_ONLY}
        }
        has_settings = any("--set" in one.opts for one in command.params)
        found: dict[str, Any] = {}
        for key, value in table.items():
            part, option = canonical_spelling(key), canonical_spelling(key).replace("-", "_")
            is_table = isinstance(value, dict)
            if is_table and isinstance(parts, CommandTable) and parts.would_load(part):
                continue  # a client's command is running, which must not import server packages
            if is_table and part in parts:
                found[part] = self._known(parts[part], value, (*path, _plain(key)))
            elif option in options:
                repeated = getattr(options[option], "multiple", False)
                found[option] = [value] if repeated and not isinstance(value, list) else value
            elif has_settings:
                given = self._flat(value, (*path, _plain(key)))
                self._settings.setdefault(path[-1], []).extend(given)
            else:
                lost = not path and not is_table
                hint = "; keys belong in a table such as [broker]" if lost else ""
                raise typer.BadParameter(self._unknown(key, {*parts, *options}, path) + hint)
        return found

    def _flat(self, value: object, path: tuple[str, ...]) -> Iterator[RawSetting]:
        if isinstance(value, dict):
            for key, part in value.items():
                yield from self._flat(part, (*path, _plain(key)))
        else:
            yield RawSetting(".".join(path[1:]), value, self.place(*path))

    def _unknown(self, key: str, known: set[str], path: tuple[str, ...]) -> str:
        near = get_close_matches(canonical_spelling(key).replace("-", "_"), known, 1)
        meant = f"; did you mean {near[0]}?" if near else ";"
        where = self.place(*path, _plain(key))
        table = f"[{'.'.join(path)}] " if path else ""
        return f"{where}: {table}has no setting {key!r}{meant} known: {', '.join(sorted(known))}"


def use_file(context: typer.Context, path: Path | None) -> None:
    """Load the settings file as defaults for the context's command and its subcommands."""
    if path is None:
        return
    root = context.find_root()
    file = SettingsFile(path, root.command)
    context.obj = file
    context.default_map = (
        file.options if context is root else file.options.get(context.info_name or "", {})
    )


def _plain(key: str) -> str:
    return canonical_spelling(key).replace("-", "_")


def _places(text: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield each table and key of a TOML text with its line number.

    `tomllib` does not report line numbers, so this function scans the text itself. It may mistake a
    line inside a multi-line string for a key. At worst, an error then shows the wrong line number.
    """
    table: tuple[str, ...] = ()
    for number, line in enumerate(text.splitlines(), 1):
        if header := _HEADER.match(line):
            table = _parts(header[1])
            yield table, number
        elif key := _KEY.match(line):
            yield (*table, *_parts(key[1])), number


def _parts(dotted: str) -> tuple[str, ...]:
    return tuple(
        _plain(part) for quoted in _PART.findall(dotted) for part in quoted.strip("\"'").split(".")
    )
