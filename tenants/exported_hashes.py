"""A user's passwords as one text, with which another cluster can import the user."""

import hashlib
from base64 import b64decode, b64encode
from typing import Final

from magnetar.errors import InvalidArgument, InvalidFrame, NotSupported
from metadata.users import Password, UserRecord, decode_user, encode_user
from tenants.imported_hashes import matcher_of
from tenants.passwords import HASH_NAMES, check_verifier

PREFIX: Final = "$magnetar$"
MAX_CHARACTERS: Final = 8_192


def exported_hash(passwords: tuple[Password, ...]) -> str:
    """Return the text for the current password and, during a rotation, the previous one."""
    return PREFIX + b64encode(encode_user(UserRecord("", "", (), passwords))).decode()


def passwords_of(hashed: str) -> tuple[Password, ...]:
    """Return the passwords of an exported hash, or of another system's hash.

    Raises InvalidArgument, whose message never quotes the hash.
    """
    if not hashed.startswith(PREFIX):
        matcher_of(hashed)
        return (Password(imported_hash=hashed),)
    damaged = InvalidArgument("the exported password hash is damaged; export the user again")
    try:
        passwords = decode_user(b64decode(hashed.removeprefix(PREFIX), validate=True)).passwords
    except ValueError, InvalidFrame, NotSupported:
        raise damaged from None
    if len(hashed) > MAX_CHARACTERS or len(passwords) > 2 or not all(map(_is_whole, passwords)):
        raise damaged
    return passwords


def _is_whole(password: Password) -> bool:
    if password.imported_hash:
        matcher_of(password.imported_hash)
        return not password.verifiers
    for one in password.verifiers:
        check_verifier(one)
        size = hashlib.new(HASH_NAMES[one.mechanism]).digest_size
        if not len(one.stored_key) == len(one.server_key) == size:
            return False
    return 0 < len(password.verifiers) == len({one.mechanism for one in password.verifiers})
