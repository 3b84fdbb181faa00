"""Finds out whether an option was set on the command line, in the environment or in a file."""

import os
from typing import Any, override

import typer
from typer.core import TyperCommand


class ServerCommand(TyperCommand):
    """A command whose usage errors say where the invalid value was set."""

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except typer.BadParameter as error:
            add_value_source(ctx, error, error.param)
            raise


def add_value_source(context: Any, error: typer.BadParameter, option: Any) -> None:
    """Extend a usage error with the environment variable or file that set the invalid value.

    Nothing is added for a value from the command line.
    """
    place = option and place_of(context, option, context.get_parameter_source(option.name))
    if place:
        error.message = f"{error.message} ({place})"


def source_of(context: Any, name: str) -> str:
    """Return where the value of the option `name` came from.

    The result is COMMANDLINE, ENVIRONMENT, DEFAULT_MAP (the settings file), DEFAULT, or "" if
    unknown.
    """
    return getattr(context.get_parameter_source(name), "name", "")


def place_of(context: Any, option: Any, source: Any) -> str:
    """Return where an option was set: an environment variable's name, or a file and line.

    Returns "" for any other source.
    """
    kind = getattr(source, "name", "")
    if kind == "ENVIRONMENT":
        return next(name for name in variables_of(context, option) if os.environ.get(name))
    if kind == "DEFAULT_MAP" and context.obj:
        place: str = context.obj.place(context.info_name, option.name)
        return place
    return ""


def variables_of(context: typer.Context, option: Any) -> list[str]:
    """Return the environment variables for an option, in order of precedence."""
    named = [option.envvar] if isinstance(option.envvar, str) else [*(option.envvar or ())]
    own = f"{context.auto_envvar_prefix}_{option.name.upper()}"
    return [*named, own] if getattr(option, "allow_from_autoenv", False) else named
