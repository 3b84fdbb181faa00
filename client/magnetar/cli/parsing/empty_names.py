"""Refuses an empty value for the options that name the target of a command.

An unset shell variable gives one. It would count as a missing option, which often means "all".
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import typer

from magnetar.cli.parsing.option_sources import ServerCommand, source_of

_PLACES: Final = ("context_name", "url", "tenant", "namespace", "topic", "new_topic", "to")
_OBJECTS: Final = (
    "backup_id",
    "id",
    "member",
    "name",
    "pattern",
    "prefix",
    "servers",
    "subscription",
)
_ACCESS: Final = ("mqtt_filter", "subscription_prefix", "user")
_ACLS: Final = ("host", "operation", "pattern_type", "permission", "principal", "resource_type")
NAMING: Final = frozenset({*_PLACES, *_OBJECTS, *_ACCESS, *_ACLS})
"""The names of the parameters in the commands' functions."""


def refuse_empty_names(commands: Sequence[Any]) -> None:
    """Add the check to the optional names of these commands. A required one has no default."""
    for command in commands:
        if not isinstance(command, ServerCommand):
            for option in command.params:
                is_checked = getattr(option.callback, "func", None) is _checked  # in an earlier run
                if option.name in NAMING and not (option.required or is_checked):
                    option.callback = partial(_checked, option.callback)


def _checked(callback: Any, context: Any, option: Any, value: Any) -> Any:
    values = value if isinstance(value, list | tuple) else [value]
    if "" in values and source_of(context, option.name) == "COMMANDLINE":
        raise typer.BadParameter("the value is empty; give one, or leave it out", context, option)
    return callback(context, option, value) if callback else value
