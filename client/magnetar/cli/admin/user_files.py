"""Reads the users in an export, a users file, or a file of Mosquitto or RabbitMQ."""

from __future__ import annotations

import json
import unicodedata
from dataclasses import dataclass, field
from pathlib import Path

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of


@dataclass(frozen=True, slots=True)
class FileUser:
    """A user in a file. RabbitMQ's definitions may have a clear password, or none at all."""

    name: str
    password_hash: str = field(default="", repr=False)
    password: str = field(default="", repr=False)
    groups: tuple[str, ...] = ()


def users_in(path: Path) -> list[FileUser]:
    """Return a file's users. Raises InvalidArgument, whose message never quotes a secret."""
    text = text_of(path)
    users = _definitions(path, text) if text.lstrip().startswith(("{", "[")) else _lines(path, text)
    if not users:
        raise InvalidArgument(f"{path} has no users; check that it is the right file")
    seen = set()
    for one in users:
        if (name := unicodedata.normalize("NFC", one.name)) in seen:
            raise InvalidArgument(f"{path} lists user {one.name!r} twice; remove one of them")
        seen.add(name)
    return users


def _lines(path: Path, text: str) -> list[FileUser]:
    users = []
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line and not line.startswith("#"):
            name, _, hashed = map(str.strip, line.partition(":"))
            if not name or not hashed.startswith("$"):
                remedy = (
                    "if the file has clear passwords, hash them with `mosquitto_passwd -U`"
                    if '"users"' not in text
                    else "if the file is JSON, remove what comes before the first {"
                )
                raise InvalidArgument(f"{path}, line {number}: expected NAME:HASH; {remedy}")
            users.append(FileUser(name, hashed))
    return users


def _definitions(path: Path, text: str) -> list[FileUser]:
    try:
        parsed = json.loads(text)
    except json.JSONDecodeError as error:
        raise InvalidArgument(f"{path}, line {error.lineno}: invalid JSON: {error.msg}") from None
    listed = parsed.get("users", []) if isinstance(parsed, dict) else parsed
    users = []
    for number, one in enumerate(listed if isinstance(listed, list) else [None], 1):
        fields = one if isinstance(one, dict) else {}
        name, hashed, password = (
            fields.get(x) or "" for x in ("name", "password_hash", "password")
        )
        groups = fields.get("groups", [])
        texts = [name, hashed, password, *groups] if isinstance(groups, list) else [None]
        if not name or not all(isinstance(x, str) for x in texts):
            raise InvalidArgument(
                f"{path}, user {number}: expected a name, and only text in its fields; write the"
                " file with `rabbitmqctl export_definitions` or `magnetar admin users export`"
            )
        if hashed and not hashed.startswith("$"):
            hashed = f"$rabbitmq${hashed}"
        users.append(FileUser(name, hashed, password, tuple(groups)))
    return users
