"""Lays out `--help`. It shows a variable only if its name does not follow from its option."""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final, override

from typer.core import TyperGroup

from magnetar.cli.parsing.option_order import is_client

OTHER_COMMANDS: Final = "Other commands"
CONNECTION_NOTE: Final = "`magnetar --help` lists more connection options, such as --context."


class TaskGroup(TyperGroup):
    """A command group whose help has a section for each task."""

    tasks: ClassVar[Mapping[str, Sequence[str]]]
    """The commands under each heading. The remaining ones come last."""

    @override
    def format_commands(self, ctx: Any, formatter: Any) -> None:
        left = {name: command for name, command in self.commands.items() if not command.hidden}
        width = max(map(len, left))
        for heading, names in {**self.tasks, OTHER_COMMANDS: [*left]}.items():
            rows = [
                (name.ljust(width), left.pop(name).get_short_help_str(formatter.width - 6 - width))
                for name in names
                if name in left
            ]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)


def prepare_help(commands: Sequence[Any]) -> None:
    """Hide the variables called MAGNETAR_<COMMAND>_<OPTION>, and mention the connection options.

    `commands` leads from the root group to a command.
    """
    prefix = ""
    for command in commands:
        prefix += f"{_in_variable(command.name)}_"
        for option in command.params:
            variable = option.envvar or prefix + _in_variable(option.name)
            if variable in [prefix + _in_variable(flag.lstrip("-")) for flag in option.opts]:
                option.show_envvar = False
        if is_client(command):
            command.epilog = command.epilog or CONNECTION_NOTE


def _in_variable(name: str) -> str:
    return name.upper().replace("-", "_")
