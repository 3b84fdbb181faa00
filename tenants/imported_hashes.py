"""Checks the password hashes of the users file, Mosquitto and RabbitMQ.

$argon2id$v=19$m=M,t=T,p=P$SALT$HASH    the users file
$6$SALT$HASH                            Mosquitto: SHA-512 of the password and the salt
$7$ITERATIONS$SALT$HASH                 Mosquitto: PBKDF2 with SHA-512
$rabbitmq$BASE64                        RabbitMQ: a salt, and the hash of it and the password
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from magnetar.admin.definitions import rabbitmq_matcher
from magnetar.errors import InvalidArgument

MAX_ARGON2_KIB: Final = 65_536
MAX_ARGON2_PASSES: Final = 4
MAX_ARGON2_LANES: Final = 8
MAX_PBKDF2_ITERATIONS: Final = 250_000
"""The bounds keep the cost of a check near that of the users file."""

_BASE64: Final = r"([A-Za-z0-9+/]{4,128})={0,2}"
_UNPADDED: Final = r"([A-Za-z0-9+/]{11,128})"
_NUMBER: Final = r"([1-9][0-9]{0,9})"
_ARGON2: Final = re.compile(
    rf"\$argon2id\$v=19\$m={_NUMBER},t={_NUMBER},p={_NUMBER}\${_UNPADDED}\${_UNPADDED}"
)
_MOSQUITTO: Final = re.compile(rf"\$(?:6|7\${_NUMBER})\${_BASE64}\${_BASE64}")
_RABBITMQ: Final = re.compile(rf"\$rabbitmq\${_BASE64}")

Matcher = Callable[[str], bool]


def matcher_of(hashed: str) -> Matcher:
    """Return a function that tells whether a password matches the hash. That function may be slow.

    Raises InvalidArgument if the hash is malformed or too expensive. The error never quotes it.
    """
    with suppress(ValueError):
        for pattern, build in ((_ARGON2, _argon2), (_MOSQUITTO, _mosquitto), (_RABBITMQ, _rabbit)):
            if (found := pattern.fullmatch(hashed)) and (matcher := build(found)):
                return matcher
    raise InvalidArgument(
        f"unsupported password hash; use Argon2id with at most m={MAX_ARGON2_KIB},"
        f"t={MAX_ARGON2_PASSES},p={MAX_ARGON2_LANES}, Mosquitto's $6$, its $7$ with at most"
        f" {MAX_PBKDF2_ITERATIONS:,} iterations, or $rabbitmq$ and RabbitMQ's password_hash"
    )


def _argon2(found: re.Match[str]) -> Matcher | None:
    from tenants.users_file import matches  # loads Argon2's library

    kib, passes, lanes = map(int, found.groups()[:3])
    for part in found.groups()[3:]:
        if b64encode(_decoded(part)).decode().rstrip("=") != part:  # Argon2 would raise an error
            return None
    if not 8 * lanes <= kib <= MAX_ARGON2_KIB:
        return None
    if passes > MAX_ARGON2_PASSES or lanes > MAX_ARGON2_LANES:
        return None
    return lambda password: matches(found[0], password)


def _mosquitto(found: re.Match[str]) -> Matcher | None:
    iterations, salt, digest = int(found[1] or 0), _decoded(found[2]), _decoded(found[3])
    if iterations > MAX_PBKDF2_ITERATIONS or len(digest) != hashlib.sha512().digest_size:
        return None
    return lambda password: hmac.compare_digest(
        digest,
        hashlib.pbkdf2_hmac("sha512", password.encode(), salt, iterations)
        if iterations
        else hashlib.sha512(password.encode() + salt).digest(),
    )


def _rabbit(found: re.Match[str]) -> Matcher | None:
    return rabbitmq_matcher(found[1])


def _decoded(unpadded: str) -> bytes:
    return b64decode(unpadded + "=" * (-len(unpadded) % 4))
