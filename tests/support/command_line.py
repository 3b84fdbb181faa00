"""Parses a command line as the real program does, without running it."""

from typer.main import get_command

from magnetar.cli.app import app


def parse(words: list[str]) -> None:
    """Raise an error if the words after `magnetar` are not a valid command."""
    command, context = get_command(app), None
    while hasattr(command, "get_command") and words and not words[0].startswith("-"):
        context = command.context_class(command, parent=context)
        command, words = command.get_command(context, words[0]), words[1:]
    command.make_context("command", words, parent=context)
