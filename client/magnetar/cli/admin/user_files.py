"""Reads the users in an export, a users file, or a file of Mosquitto or RabbitMQ."""

import unicodedata
from pathlib import Path

from magnetar.admin.definitions import Entry, User, user_of
from magnetar.cli.parsing.definitions_file import parse_document
from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of


def users_in(path: Path) -> list[User]:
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


def _lines(path: Path, text: str) -> list[User]:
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
            users.append(User(name, hashed))
    return users


def _definitions(path: Path, text: str) -> list[User]:
    parsed = parse_document(path, text)
    file = Entry("the file", parsed if isinstance(parsed, dict) else {"users": parsed})
    try:
        return [*map(user_of, file.entries("users"))]
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{path}, {error}; write the file with `rabbitmqctl export_definitions` or"
            " `magnetar admin users export`"
        ) from None
