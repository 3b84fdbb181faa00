"""Checks the values of `--allowed-host`."""

import re

import typer


def only_host_names(values: list[str] | None) -> list[str] | None:
    """Refuse a value that no Host header can match, such as a URL or a pattern."""
    for value in values or ():
        if not re.fullmatch(r"[\w.-]+", value, re.ASCII):
            raise typer.BadParameter(
                f"invalid host name {value!r}; give one name without a scheme, port or wildcard,"
                " such as mq.example.com"
            )
    return values
