"""Lists of cluster names, as a policy or a message gives them for replication."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from magnetar.errors import InvalidArgument

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")


def cluster_names(given: object) -> tuple[str, ...]:
    """The distinct names in a list, or in a text with commas, in their order. Raises
    InvalidArgument."""
    if isinstance(given, str):
        given = given.replace(",", " ").split()
    if not isinstance(given, Iterable):
        raise InvalidArgument(f"name clusters as in east,west, not as {given!r}")
    names = list(given)
    for name in names:
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise InvalidArgument(
                f"{name!r} is not a cluster name; use up to 64 letters, digits, '-', '_' and '.'")
    return tuple(dict.fromkeys(names))
