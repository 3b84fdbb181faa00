"""The brokers' users file, which has a line `NAME:HASH` for each user.

The hash is an Argon2 hash of the password.
"""

import unicodedata
from pathlib import Path

from argon2 import PasswordHasher, extract_parameters
from argon2.exceptions import InvalidHashError, VerifyMismatchError

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of


def normalized(text: str) -> str:
    """Return the text in Unicode NFC, as RFC 7617 requires.

    Operating systems encode accented letters differently. Without normalization, the same password
    could arrive as different bytes.
    """
    return unicodedata.normalize("NFC", text)


def name_in(line: str) -> str:
    """Return the user name in a line, or an empty string for a comment or a blank line."""
    return "" if line.lstrip().startswith("#") else normalized(line.partition(":")[0].strip())


def read_users(path: Path) -> dict[str, str]:
    """Return the password hashes by user name. Raises InvalidArgument if the file is invalid."""
    users: dict[str, str] = {}
    for number, line in enumerate(text_of(path).splitlines(), 1):
        if not (name := name_in(line)):
            continue
        if name in users:
            raise InvalidArgument(
                f"{path}, line {number}: user {name!r} is listed twice; remove one of the lines"
            )
        users[name] = line.partition(":")[2].strip()
        try:
            extract_parameters(users[name])
        except InvalidHashError:
            raise InvalidArgument(
                f"{path}, line {number}: expected NAME:ARGON2-HASH; remove the line, and add the"
                " user again with `magnetar users set`"
            ) from None
    return users


def hash_of(password: str) -> str:
    """Hash a password with Argon2id, using the parameters that RFC 9106 recommends for 64 MiB."""
    return PasswordHasher().hash(normalized(password))


def matches(hashed: str, password: str) -> bool:
    """Return whether the password matches the hash. This is slow by design."""
    try:
        return PasswordHasher().verify(hashed, normalized(password))
    except VerifyMismatchError:
        return False
