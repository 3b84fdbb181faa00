"""The user and password with which a process logs in to ZooKeeper or to the served store."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of

_LINE: Final = re.compile(r"([A-Za-z0-9_.-]+)\s*:\s*([ -~]+)")


@dataclass(frozen=True, slots=True)
class Login:
    user: str
    password: str = field(repr=False)


Logins = tuple[Login, ...]
"""A process logs in with the first. All have access, so that one can replace another."""


def read_logins(path: str) -> Logins:
    """From lines of `USER:PASSWORD`; none for an empty path. Raises InvalidArgument."""
    if not path:
        return ()
    logins = []
    for number, line in enumerate(map(str.strip, text_of(Path(path)).splitlines()), 1):
        if found := _LINE.fullmatch(line):
            logins.append(Login(*found.groups()))
        elif line and not line.startswith("#"):
            raise InvalidArgument(
                f"{path}, line {number}: write USER:PASSWORD in ASCII; the user may have letters,"
                " digits and `_.-`")
    if not logins:
        raise InvalidArgument(f"{path} has no line USER:PASSWORD")
    return tuple(logins)
