"""Parses AMQP's arguments and headers, which are given as `NAME=VALUE`."""

import json
from collections.abc import Iterable
from typing import Any

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

_TEXTS = ("alternate-exchange", "dead-letter-exchange", "dead-letter-routing-key", "hash-header")


def parse_table(pairs: Iterable[str] | None) -> dict[str, Any]:
    """A value that is valid JSON has its JSON type, unless it is a name. Any other is text."""
    table = {}
    for pair in pairs or ():
        name, equals, text = pair.partition("=")
        if not (name and equals) or name in table:
            raise InvalidArgument(f"invalid {quoted(pair)}; give NAME=VALUE, and each name once")
        try:
            table[name] = (
                text if name.removeprefix("x-") in _TEXTS else json.loads(text, parse_constant=str)
            )
        except ValueError, RecursionError:
            table[name] = text
    return table
