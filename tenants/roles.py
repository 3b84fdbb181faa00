"""Validates role names, and builds the roles that are confined to a tenant."""

from collections.abc import Collection, Iterable
from typing import Final

from magnetar.errors import InvalidArgument

MAX_ROLE_BYTES: Final = 1_024
MAX_NAME_BYTES: Final = 256
TENANT_PREFIX: Final = "tenant:"


def tenant_role(tenant: str, name: str) -> str:
    """Return the role of a tenant's user or group. It has no rights outside that tenant."""
    return f"{TENANT_PREFIX}{tenant}/{name}"


def split_role(role: str) -> tuple[str, str]:
    """Return the tenant to which a role is confined, or "", and its name within that tenant."""
    if role.startswith(TENANT_PREFIX):
        tenant, _, name = role.removeprefix(TENANT_PREFIX).partition("/")
        if tenant and name:
            return tenant, name
    return "", role


def is_name(text: str) -> bool:
    """Return whether a text can be the name of a stored user's group."""
    return text.isprintable() and text == text.strip() and 0 < len(text.encode()) <= MAX_NAME_BYTES


def is_user_name(text: str) -> bool:
    return is_name(text) and "/" not in text and ":" not in text


def size_of(text: str, what: str) -> int:
    """Return the size of a text in UTF-8. Raises InvalidArgument if it has a lone surrogate."""
    try:
        return len(text.encode())
    except UnicodeEncodeError:
        raise InvalidArgument(f"invalid {what} {text[:80]!a}; use valid Unicode") from None


def check_roles(roles: Iterable[str], stored: Collection[str] = ()) -> None:
    """Raise InvalidArgument for an invalid role name.

    Roles in `stored` are already in the metadata, and are not checked. An earlier release may have
    accepted names that are invalid now, and such a record must remain writable.
    """
    for role in sorted({*roles}.difference(stored)):
        if (size := size_of(role, "role")) > MAX_ROLE_BYTES:
            raise InvalidArgument(f"a role has {size:,} bytes; use at most {MAX_ROLE_BYTES:,}")
        if role.endswith("*"):
            raise InvalidArgument(
                f"invalid role {role!r}: wildcards are not supported; name each role, or a group"
                " that they share"
            )
