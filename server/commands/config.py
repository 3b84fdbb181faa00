"""`magnetar config`, which shows the settings of servers and their sources."""

from collections.abc import Iterator
from enum import StrEnum
from typing import Annotated, Any

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.parsing.option_sources import add_value_source, place_of
from magnetar.cli.printing import dump, table
from magnetar.cli.server_packages import require_libraries
from server.commands.servers import Changes, ConfigFile, settings_of

app = typer.Typer(help="Show the settings of servers.", no_args_is_help=True)


class Process(StrEnum):
    """A command that runs a server."""

    BROKER = "broker"
    BOOKIE = "bookie"
    METADATA = "metadata"
    STANDALONE = "standalone"


@app.callback()
def _config() -> None:
    """Show the settings of servers."""


@app.command()
@with_json_switch
def show(
    context: typer.Context,
    process: Annotated[
        Process, typer.Argument(help="Server whose settings to show.")
    ] = Process.STANDALONE,
    config: ConfigFile = None,
    changes: Changes = None,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Print each setting with its value and source.

    This reads the same files and environment variables as the server would, and reports the same
    errors.
    """
    require_libraries()
    rows = [*_rows(_as_started(context, process), process, changes)]
    if output.structured:
        dump(output, {row["key"]: {"value": row["plain"], "from": row["from"]} for row in rows})
    else:
        table([{key: row[key] for key in ("key", "value", "from")} for row in rows], "")


def _as_started(context: typer.Context, process: str) -> Any:
    """Build the Click context that `magnetar PROCESS` would have, without starting the server."""
    root: Any = context.find_root()
    command = root.command.commands[process]
    made = type(root)(command, parent=root, info_name=process)
    made.obj = context.obj
    made.default_map = context.obj.options.get(process, {}) if context.obj else {}
    return made


def _rows(context: Any, process: str, changes: list[str] | None) -> Iterator[dict[str, Any]]:
    for option in context.command.params:
        if option.name in ("config", "changes", "help") or option.hidden:
            continue
        value, source = option.consume_value(context, {})
        context.set_parameter_source(option.name, source)
        try:
            value = None if value is None else option.process_value(context, value)
        except typer.BadParameter as error:
            add_value_source(context, error, option)
            raise
        plain = value if isinstance(value, int | float | None) else str(value)
        yield {
            "key": option.name,
            "value": "" if plain is None else plain,
            "plain": plain,
            "from": place_of(context, option, source) or "default",
        }
    for key, held in settings_of(context, process, changes).items():
        yield {
            "key": key,
            "value": held.setting.shown(held.value),
            "plain": held.value,
            "from": held.where,
        }
