"""Finds the access keys for an S3-compatible store, in a file or in AWS's environment variables."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import ReloadedFile, text_of

_ID: Final = "aws_access_key_id"
_SECRET: Final = "aws_secret_access_key"
_TOKEN: Final = "aws_session_token"
_PROFILE_LINE: Final = re.compile(r"\[\s*(?:profile\s+)?([^\]]+?)\s*\](?:\s*[#;].*)?")
_VALUE_LINE: Final = re.compile(r"""(?:export\s+)?(\w+)\s*=\s*(["']?)(.*?)\2(?:\s+[#;].*)?""")
_PRINTABLE: Final = re.compile(r"[!-~]*")


@dataclass(frozen=True, slots=True)
class S3Keys:
    """An access key. Only a temporary one has a session token."""

    key_id: str
    secret: str = field(repr=False)
    session_token: str = field(default="", repr=False)


KeySource = Callable[[], S3Keys]
"""Returns the current keys. Raises InvalidArgument, whose message quotes no secret."""


def key_source(file: str, environment: Mapping[str, str]) -> KeySource | None:
    """Return the source of the keys, or None if neither `file` nor the environment has any.

    A file is read again when it changes. Raises InvalidArgument if the keys are invalid now.
    """
    profile = environment.get("AWS_PROFILE", "")
    if not file:
        given = {name: environment.get(name.upper(), "").strip() for name in (_ID, _SECRET, _TOKEN)}
        if given[_ID] or given[_SECRET]:
            keys = _keys(given, "the environment", str.upper)
            return lambda: keys
        file = environment.get("AWS_SHARED_CREDENTIALS_FILE") or (profile and "~/.aws/credentials")
    if not file:
        return None
    reloaded = ReloadedFile(Path(file).expanduser(), partial(read_keys, profile=profile))
    reloaded.read()
    return reloaded.read


def read_keys(path: Path, profile: str = "") -> S3Keys:
    """Read a file in the format of `~/.aws/credentials`, in which `[PROFILE]` lines are optional.

    Of several profiles, `profile` or else `default` is used. Raises InvalidArgument.
    """
    profiles: dict[str, dict[str, str]] = {}
    current = ""
    for number, line in enumerate(map(str.strip, text_of(path).splitlines()), 1):
        if found := _PROFILE_LINE.fullmatch(line):
            current = found[1]
        elif found := _VALUE_LINE.fullmatch(line):
            name = found[1].lower()
            if profiles.setdefault(current, {}).setdefault(name, found[3]) != found[3]:
                raise InvalidArgument(f"{path}, line {number}: this name is already set; keep one")
        elif line and not line.startswith(("#", ";")):
            raise InvalidArgument(
                f"{path}, line {number}: invalid line; write `{_ID} = ID` and `{_SECRET} = SECRET`"
            )
    if profiles.keys() <= {""} or (len(profiles) == 1 and not profile):
        return _keys(next(iter(profiles.values()), {}), str(path))
    if (wanted := profile or "default") not in profiles:
        raise InvalidArgument(f"{path} has no profile [{wanted}]; name another in AWS_PROFILE")
    return _keys(profiles[wanted], str(path))


def _keys(values: Mapping[str, str], where: str, shown: Callable[[str], str] = str) -> S3Keys:
    for name in (_ID, _SECRET):
        if not values.get(name):
            raise InvalidArgument(f"{where} has no {shown(name)}; add it")
    for name in (_ID, _SECRET, _TOKEN):
        if not _PRINTABLE.fullmatch(values.get(name, "")):
            raise InvalidArgument(
                f"{shown(name)} in {where} has a space or a character that is not ASCII; copy it"
                " again"
            )
    return S3Keys(values[_ID], values[_SECRET], values.get(_TOKEN, ""))
