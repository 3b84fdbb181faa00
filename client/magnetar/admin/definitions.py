"""Reads the entries and users of RabbitMQ's definitions, for brokers and for the command line."""

import hashlib
import hmac
from base64 import b64decode
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

ADMINISTRATOR: Final = "administrator"
GUEST: Final = "guest"
RABBITMQ_HASH: Final = "$rabbitmq$"
OWN_HASH: Final = "magnetar_password_hash"
"""The key for a hash that RabbitMQ cannot use. RabbitMQ ignores the key."""
_SALT_BYTES: Final = 4
_HASH_NAMES_BY_BYTES: Final = {16: "md5", 32: "sha256", 64: "sha512"}
_KINDS: Final = {
    str: "text",
    int: "a whole number",
    bool: "true or false",
    dict: "an object",
    list: "a list",
}


@dataclass
class Entry:
    """An object in the file. Its methods raise InvalidArgument, which quotes no password."""

    where: str
    fields: dict[str, Any]

    def get[Value](self, name: str, kind: type[Value], default: Value | None = None) -> Value:
        value = self.fields.get(name)
        if value is None or (kind is dict and value == []):  # Erlang's empty table
            value = default
        if type(value) is not kind:
            shown = "another type" if "password" in name else quoted(value)
            raise InvalidArgument(f"{self.where}: {name} must be {_KINDS[kind]}, not {shown}")
        if isinstance(value, str) and value.encode(errors="replace").decode() != value:
            raise InvalidArgument(f"{self.where}: {name} is not valid Unicode")
        return value

    def part(self, name: str) -> Entry:
        return Entry(f"{self.where}.{name}", self.get(name, dict, {}))

    def words(self, name: str) -> list[str]:
        """Return a list of texts, which old releases write as one text with commas."""
        value = self.fields.get(name)
        found = value.split(",") if isinstance(value, str) else self.get(name, list, [])
        return [
            word for one in found if (word := Entry(self.where, {name: one}).get(name, str).strip())
        ]

    def entries(self, section: str) -> Iterator[Entry]:
        for index, fields in enumerate(self.get(section, list, [])):
            if not isinstance(fields, dict):
                raise InvalidArgument(f"{section}[{index}] must be an object")
            yield Entry(f"{section}[{index}]", fields)


@dataclass(frozen=True, slots=True)
class User:
    """A user in a file. Without a password or a hash, it is only a role."""

    name: str
    password_hash: str = field(default="", repr=False)
    password: str = field(default="", repr=False)
    groups: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    tenant: str = ""
    """The tenant into which it is imported."""

    @property
    def is_administrator(self) -> bool:
        return ADMINISTRATOR in self.tags

    @property
    def has_public_password(self) -> bool:
        """Whether this is the default login, which RabbitMQ accepts only from its own machine."""
        if self.name != GUEST:
            return False
        if not self.password_hash.startswith(RABBITMQ_HASH):
            return self.password == GUEST
        matches = rabbitmq_matcher(self.password_hash.removeprefix(RABBITMQ_HASH))
        return matches is not None and matches(GUEST)


def user_of(entry: Entry) -> User:
    """Convert an entry of the section `users`. Raises InvalidArgument."""
    hashed = entry.get(OWN_HASH, str, "") or entry.get("password_hash", str, "")
    if hashed and not hashed.startswith("$"):
        hashed = RABBITMQ_HASH + hashed
    return User(
        name=entry.get("name", str),
        password_hash=hashed,
        password="" if hashed else entry.get("password", str, ""),
        groups=tuple(entry.words("groups")),
        tags=tuple(entry.words("tags")),
    )


def rabbitmq_matcher(password_hash: str) -> Callable[[str], bool] | None:
    """Return a function that checks a password against the hash, or None if that is invalid."""
    try:
        content = b64decode(password_hash + "==")
    except ValueError:
        return None
    salt = content[:_SALT_BYTES]
    digest = content[_SALT_BYTES:]
    if (name := _HASH_NAMES_BY_BYTES.get(len(digest))) is None:
        return None
    return lambda password: hmac.compare_digest(
        digest, hashlib.new(name, salt + password.encode()).digest()
    )
