"""Counts the values of a JSON text before it is parsed, which can take 30 times its size."""

import json
import re
from typing import Any, Final

from magnetar.errors import InvalidArgument

MAX_UNPARSED_CHARACTERS: Final = 8 << 20
"""The longest text that is counted in one step, which holds the GIL."""
_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_PART: Final = re.compile(rf'(?:[^"]{{1,1000}}+|{_STRING.pattern}){{1,1000}}+', re.DOTALL)
"""A match holds the GIL, so a long text is counted in parts that end between two strings."""


def has_more_values(text: str, max_values: int) -> bool:
    """Return whether the lists and objects of a JSON text have more than this many values."""
    if len(text) <= max_values or (
        len(text) <= MAX_UNPARSED_CHARACTERS and sum(map(text.count, ",[{")) <= max_values
    ):  # even with the characters inside strings, which are slow to find
        return False
    count = 0
    for part in _PART.finditer(text):
        count += sum(map(_STRING.sub("", part[0]).count, ",[{"))
        if count > max_values:
            return True
    return False


def parse_json(content: bytes | str, max_values: int) -> Any:
    """Parse a request's body. Raises InvalidArgument if it is no JSON, or has too many values."""
    try:
        if not isinstance(content, str):
            content = content.decode(json.detect_encoding(content), "surrogatepass")
        if not has_more_values(content, max_values):
            # Calling Python code lets other threads take the GIL.
            return json.loads(content, object_hook=lambda fields: fields)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the body is not JSON: {error}") from None
    raise InvalidArgument(f"the body has more than {max_values:,} values; send fewer at a time")
