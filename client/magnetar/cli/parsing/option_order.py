"""Lets the connection options stand anywhere on the command line.

The parser accepts `--url` only after the command, and options such as `--context` only before it.
This module moves them there before the parser runs.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from magnetar.cli.parsing.words import canonical_spelling
from magnetar.cli.saved_contexts import URL_VARIABLE


class CommandLine(NamedTuple):
    """The words in the order that the parser needs, and the commands that they name."""

    words: list[str]
    commands: list[Any]
    """The root group first, and the command that runs last."""


def is_client(command: Any) -> bool:
    """Return whether a command connects to a broker."""
    return any(option.envvar == URL_VARIABLE for option in command.params)


def reordered(context: Any, words: Sequence[str]) -> CommandLine:
    """Move the connection options to where the parser expects them.

    A command keeps its own option of the same name. Values of options, and the words after `--`,
    are not mistaken for options.
    """
    commands = [context.command]
    global_flags = _flags_with_value(context.command)
    rest = deque(words)
    parts: list[tuple[list[str], bool]] = []
    urls: list[str] = []
    after_name = 0
    while rest and rest[0] != "--":
        word = rest.popleft()
        command = commands[-1]
        is_group = hasattr(command, "commands")
        if is_group and not word.startswith("-"):
            names, subcommand = _subcommand(context, command, word, rest)
            parts.append((names, False))
            if subcommand is None:
                break
            commands.append(subcommand)
            after_name = len(parts)
            continue
        own_flags = _flags_with_value(command)
        flag, has_value = _flag(word, own_flags)
        part = [word]
        if rest and not has_value and flag in {"--url", *own_flags, *global_flags}:
            part.append(rest.popleft())
            has_value = True
        if has_value and is_group and flag == "--url":
            urls += part
        else:
            is_global = flag in global_flags and (len(commands) == 1 or flag not in own_flags)
            parts.append((part, has_value and is_global))
    is_group = hasattr(commands[-1], "commands")
    if is_group and rest and rest[0] == "--":
        return CommandLine([*words], commands)
    # Any other group can only print its help or an error, which the URL must not replace.
    if not is_group or commands[-1].invoke_without_command:
        parts.insert(after_name, (urls, False))
    if is_group or is_client(commands[-1]):
        parts.sort(key=lambda part: not part[1])
    return CommandLine([*(word for part, _ in parts for word in part), *rest], commands)


def _subcommand(context: Any, group: Any, word: str, rest: deque[str]) -> tuple[list[str], Any]:
    """Return the one or two words that name a subcommand, and that command or None."""
    name = canonical_spelling(word)
    if rest and (command := group.commands.get(f"{name} {canonical_spelling(rest[0])}")):
        return [word, rest.popleft()], command
    return [word], group.get_command(context, word) or group.get_command(context, name)


def _flags_with_value(command: Any) -> set[str]:
    return {
        flag
        for option in command.params
        if option.param_type_name == "option" and not (option.is_flag or option.count)
        for flag in option.opts
    }


def _flag(word: str, flags_with_value: set[str]) -> tuple[str, bool]:
    """Return the option in a word such as `--url=x` or `-yn5`, and whether its value is there."""
    if word.startswith("--"):
        name, equals, _ = word[2:].partition("=")
        return f"--{canonical_spelling(name)}", bool(equals)
    if word.startswith("-"):
        for end, letter in enumerate(word[1:], start=2):
            if f"-{letter}" in flags_with_value:
                return f"-{letter}", end < len(word)
    return "", False
