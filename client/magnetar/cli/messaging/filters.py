"""Warns of names in a filter that were probably meant for something else."""

from __future__ import annotations

import re
from typing import Final

import typer

MESSAGE_FIELDS: Final = ("tag", "key", "producer", "sequence_id", "publish_time", "event_time")
"""The fields of a message that filters know beside its properties."""

_QUOTED: Final = re.compile(r"'[^']*'|\"[^\"]*\"")
_NAME: Final = re.compile(r"[A-Za-z_$][\w$.]*")
_FIELD_ALIASES: Final = ("TAGS", "KEYS")
"""These mean a message's own tag and key where it has no such property."""


def misspelt_fields(text: str) -> list[str]:
    """Names that a filter takes for properties, though they look like a field of the message in
    another spelling, or like a header of JMS."""
    own = {_folded(name) for name in MESSAGE_FIELDS}
    names = dict.fromkeys(_NAME.findall(_QUOTED.sub(" ", text)))
    return [
        name
        for name in names
        if name not in (*MESSAGE_FIELDS, *_FIELD_ALIASES)
        and (_folded(name) in own or name.startswith("JMS"))
    ]


def needlessly_quoted_names(text: str) -> list[str]:
    """Names in double quotes that need none: whoever wrote `region = "eu"` meant the text."""
    quoted = dict.fromkeys(one[1:-1] for one in _QUOTED.findall(text) if one[0] == '"')
    return [name for name in quoted if _NAME.fullmatch(name) and name not in MESSAGE_FIELDS]


def checked_tags(text: str) -> str:
    """The tags, after a warning on stderr where a comma was meant to part them."""
    if "," in text:
        meant = " || ".join(filter(None, map(str.strip, text.split(","))))
        typer.echo(
            f"--tags: a comma is part of a tag; for any of several write '{meant}'", err=True
        )
    return text


def checked_filter(text: str) -> str:
    """The filter, after a warning on stderr where it is likely to match nothing."""
    for name in needlessly_quoted_names(text):
        typer.echo(
            f"--filter: \"{name}\" is the property {name}; text is written '{name}'", err=True
        )
    for name in misspelt_fields(text):
        typer.echo(
            f"--filter: {name} is taken for a property; what messages have of their own is called"
            f" {', '.join(MESSAGE_FIELDS)}",
            err=True,
        )
    return text


def _folded(name: str) -> str:
    return name.lower().replace("_", "").removesuffix("s")
