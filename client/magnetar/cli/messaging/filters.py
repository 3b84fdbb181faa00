"""Warns about likely mistakes in `--filter` and `--tags`."""

import re
from typing import Final

import typer

MESSAGE_FIELDS: Final = ("tag", "key", "producer", "sequence_id", "publish_time", "event_time")
"""The built-in message fields that filters can use in addition to properties."""

_QUOTED: Final = re.compile(r"'[^']*'|\"[^\"]*\"")
_NAME: Final = re.compile(r"[A-Za-z_$][\w$.]*")
_BODY_PATH: Final = re.compile(r'\bbody(?:\.[\w$]+|\."[^"]*"|\[\d+\])+')
_FIELD_ALIASES: Final = ("TAGS", "KEYS")
"""Alternative names for a message's tag and key in filters.

If a message has a property with one of these names, the filter uses the property instead.
"""


def misspelt_fields(text: str) -> list[str]:
    """Return the property names in a filter that are probably misspelt built-in fields.

    Names that start with `JMS` are included, because users of JMS selectors expect those to be
    built in.
    """
    own = {_folded(name) for name in MESSAGE_FIELDS}
    names = dict.fromkeys(_NAME.findall(_QUOTED.sub(" ", text)))
    return [
        name
        for name in names
        if name not in (*MESSAGE_FIELDS, *_FIELD_ALIASES)
        and (_folded(name) in own or name.startswith("JMS"))
    ]


def needlessly_quoted_names(text: str) -> list[str]:
    """Return the double-quoted words in a filter that were probably meant as strings.

    Double quotes mark a property name, so `region = "eu"` compares two properties.
    """
    quoted = dict.fromkeys(one[1:-1] for one in _QUOTED.findall(text) if one[0] == '"')
    return [name for name in quoted if _NAME.fullmatch(name) and name not in MESSAGE_FIELDS]


def checked_tags(text: str) -> str:
    """Return the value of `--tags` unchanged, and warn on stderr if it contains a comma.

    A comma is probably a mistake, because tags are separated by `||`.
    """
    if "," in text:
        meant = " || ".join(filter(None, map(str.strip, text.split(","))))
        typer.echo(
            f"--tags: a comma does not separate tags; to match any of several, write '{meant}'",
            err=True,
        )
    return text


def checked_filter(text: str) -> str:
    """Return the value of `--filter` unchanged, and warn on stderr about likely mistakes."""
    _warn(text, "--filter")
    return text


def checked_where(text: str) -> str:
    """Return the value of `--where` unchanged, and warn on stderr about likely mistakes."""
    _warn(_BODY_PATH.sub("body", text), "--where")
    return text


def _warn(text: str, option: str) -> None:
    for name in needlessly_quoted_names(text):
        typer.echo(
            f"{option}: \"{name}\" means the property {name}; for a string, write '{name}'",
            err=True,
        )
    for name in misspelt_fields(text):
        typer.echo(
            f"{option}: {name} is treated as a property; the built-in fields are"
            f" {', '.join(MESSAGE_FIELDS)}",
            err=True,
        )


def _folded(name: str) -> str:
    return name.lower().replace("_", "").removesuffix("s")
