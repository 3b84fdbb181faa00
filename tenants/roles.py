"""Which names a role may have."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from magnetar.errors import InvalidArgument

MAX_ROLE_BYTES: Final = 1_024


def check_roles(roles: Iterable[str], stored: Collection[str] = ()) -> None:
    """Raise InvalidArgument for a role that cannot be given permissions. Those that the record
    has `stored` pass, so that what an earlier release accepted can be written back."""
    for role in sorted({*roles}.difference(stored)):
        if (size := len(role.encode())) > MAX_ROLE_BYTES:
            raise InvalidArgument(f"a role has {size:,} bytes; use at most {MAX_ROLE_BYTES:,}")
        if role.endswith("*"):
            raise InvalidArgument(
                f"role {role!r} would match no other role, since there are no wildcards; name"
                " each role, or a group that they share"
            )
