"""Validates the names, groups and access keys of users, and describes a user to administrators."""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.values import AccessKey, UserInfo
from magnetar.errors import (
    InvalidArgument,
)
from metadata.users import (
    UserRecord,
)
from tenants.exported_hashes import passwords_of
from tenants.passwords import check_password
from tenants.roles import MAX_NAME_BYTES, TENANT_PREFIX, check_roles, is_name, is_user_name

MAX_GROUPS: Final = 16
"""With `MAX_NAME_BYTES`, this bounds the header in which brokers forward a caller's roles."""
MIN_SECRET_CHARACTERS: Final = 6
MAX_SECRET_CHARACTERS: Final = 1_024
_ACCESS_KEY: Final = re.compile(r"[A-Za-z0-9_.@+=-]{1,128}")


def user_name(name: str) -> str:
    """Return a user's name in Unicode NFC. Raises InvalidArgument if it is invalid."""
    name = unicodedata.normalize("NFC", name)
    if not is_user_name(name):
        raise InvalidArgument(
            f"invalid user name {quoted(name)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
            " characters other than / and :"
        )
    check_roles([name])
    return name


def is_access_key(text: str) -> bool:
    """Return whether a text can be an access key. One with exactly two dots is a token."""
    return bool(_ACCESS_KEY.fullmatch(text)) and text.count(".") != 2


def check_access_key(key: AccessKey) -> None:
    if not is_access_key(key.access_key):  # it is not quoted, because it may be the secret
        raise InvalidArgument(
            "invalid access key; use 1 to 128 letters, digits and _.@+=-, but not exactly two dots"
        )
    secret = key.secret_key
    if not (MIN_SECRET_CHARACTERS <= len(secret) <= MAX_SECRET_CHARACTERS and secret.isprintable()):
        raise InvalidArgument(
            f"invalid secret key; use {MIN_SECRET_CHARACTERS} to {MAX_SECRET_CHARACTERS:,}"
            " printable characters"
        )


def checked_groups(groups: Iterable[str]) -> tuple[str, ...]:
    unique = tuple(sorted({*groups}))
    if len(unique) > MAX_GROUPS:
        raise InvalidArgument(f"the user has {len(unique):,} groups; use at most {MAX_GROUPS}")
    for group in unique:
        if not is_name(group) or group.startswith(TENANT_PREFIX):
            raise InvalidArgument(
                f"invalid group {quoted(group)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
                f" characters that do not start with `{TENANT_PREFIX}`"
            )
    check_roles(unique)
    return unique


def check_user(name: str, password: str, groups: Iterable[str], imported_hash: str) -> None:
    """Raise InvalidArgument if `UserAdministration.create` would refuse one of these values."""
    user_name(name)
    checked_groups(groups)
    if imported_hash:
        passwords_of(imported_hash)
    else:
        check_password(password)


def user_info(record: UserRecord) -> UserInfo:
    """Return what an administrator may see of a user."""
    mechanisms = tuple(
        verifier.mechanism for current in record.passwords[:1] for verifier in current.verifiers
    )
    keys = tuple(key.name for key in record.access_keys)
    return UserInfo(
        record.tenant, record.name, record.groups, mechanisms, len(record.passwords) > 1, keys
    )
