"""Declares options that several commands share."""

import functools
import inspect
from collections.abc import Callable
from typing import Annotated, Any

import typer

Command = Callable[..., None]


def option(name: str, kind: Any, default: object, **details: Any) -> inspect.Parameter:
    declared = typer.Option(f"--{name}", **details)
    return inspect.Parameter(
        name.replace("-", "_"),
        inspect.Parameter.KEYWORD_ONLY,
        default=default,
        annotation=Annotated[kind, declared],
    )


def text(name: str, metavar: str, meaning: str, default: str = "") -> inspect.Parameter:
    return option(name, str, default, metavar=metavar, help=meaning)


def texts(name: str, metavar: str, meaning: str) -> inspect.Parameter:
    return option(
        name, list[str] | None, None, metavar=metavar, help=f"{meaning}; can be repeated."
    )


def with_options(*options: inspect.Parameter) -> Callable[[Command], Command]:
    """Add options to a command. The command reads their values from `context.params`."""

    def add(command: Command) -> Command:
        own = inspect.signature(command, eval_str=True)

        @functools.wraps(command)
        def run(**given: object) -> None:
            command(**{name: given[name] for name in own.parameters})

        vars(run)["__signature__"] = own.replace(parameters=[*own.parameters.values(), *options])
        return run

    return add
