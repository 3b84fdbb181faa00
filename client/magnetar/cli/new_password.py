"""Reads the password that a command is to set."""

import sys
from contextlib import suppress

import typer

from magnetar.errors import InvalidArgument


def read_password() -> str:
    """Read a new password from a prompt, or from stdin if that is not a terminal."""
    if sys.stdin.isatty():
        return str(typer.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    with suppress(UnicodeDecodeError):
        if password := sys.stdin.buffer.read().decode("utf-8-sig").rstrip("\r\n"):
            return password
    raise InvalidArgument("the password on stdin is empty or not valid UTF-8")
