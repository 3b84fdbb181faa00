"""Adds to a usage error what the user probably meant."""

import re
from typing import Any, Final

import typer

from magnetar.cli.parsing.words import canonical_spelling

UsageError: Final[Any] = typer.BadParameter.__base__
"""Typer does not export this class, and its module differs between versions."""

_UNKNOWN_COMMAND: Final = re.compile(r"No such command '([\w-]+)'\.")
_SYNONYMS: Final = (
    ("get", "stats", "show", "status", "inspect", "describe", "info"),
    ("list", "ls"),
    ("create", "add", "new", "declare"),
    ("delete", "remove", "rm", "del"),
    ("set", "update", "resize", "alter", "edit"),
    ("seek", "reset", "reset-cursor", "replay", "rewind"),
    ("purge", "truncate", "clear-backlog", "clear"),
    ("produce", "publish", "send"),
    ("consume", "subscribe", "receive"),
    ("perf", "bench", "benchmark"),
)
_STORED_USERS: Final = (
    "`magnetar users` edits a password file. For the users that are stored in a cluster, run"
    " `magnetar admin users`."
)


def add_hint(error: Any) -> None:
    """Rewrite a usage error in place, if there is a hint for it."""
    context = error.ctx
    if context is None:
        return
    flag = getattr(error, "option_name", "")
    unknown = _UNKNOWN_COMMAND.match(error.message)
    if _top_command(context) == "users":
        if flag or unknown or not error.message:  # a missing option has no message of its own
            error.message = f"{error.message}\n{_STORED_USERS}"
    elif unknown and hasattr(context.command, "commands"):
        names = [name for name, command in context.command.commands.items() if not command.hidden]
        typed = canonical_spelling(unknown[1])
        meant = [name for words in _SYNONYMS if typed in words for name in words if name in names]
        if meant:
            error.message = f"{unknown[0]} Did you mean {' or '.join(map(repr, meant))}?"
        elif context.parent and error.message == unknown[0]:
            error.message += f" The commands are: {', '.join(names)}."
    elif hasattr(error, "possibilities") and (hint := _option_hint(context, flag)):
        error.message = f"{error.message.removesuffix('.')}. {hint}"
        error.possibilities = None
    elif _top_command(context) == "local" and "unexpected extra argument" in error.message:
        error.message += ". To select a cluster, write --name before its name."


def _top_command(context: Any) -> str:
    while context.parent and context.parent.parent:
        context = context.parent
    return str(context.command.name)


def _option_hint(context: Any, flag: str) -> str:
    parameters = context.command.params
    arguments = [part.name.upper() for part in parameters if part.param_type_name == "argument"]
    name = "FILE" if flag == "-f" else flag.lstrip("-").upper().replace("-", "_")
    if name in arguments or f"{name}S" in arguments:
        return f"Give the value without {flag}: {context.command_path} {' '.join(arguments)}"
    if flag in ("--url", "--context") and any("--metadata" in part.opts for part in parameters):
        return "This command connects to the metadata store, whose address is --metadata."
    return ""
