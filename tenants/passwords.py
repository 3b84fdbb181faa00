"""Derives SCRAM verifiers from passwords."""

import hashlib
import hmac
from random import Random
from typing import Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from metadata.users import Password, Verifier

SCRAM_SHA_256: Final = "SCRAM-SHA-256"
SCRAM_SHA_512: Final = "SCRAM-SHA-512"
HASH_NAMES: Final = {SCRAM_SHA_256: "sha256", SCRAM_SHA_512: "sha512"}
"""The name in `hashlib` of each mechanism's hash function."""
ITERATIONS: Final = 8_192
MIN_ITERATIONS: Final = 4_096
MAX_ITERATIONS: Final = 16_384
SALT_BYTES: Final = 24
MAX_SALT_BYTES: Final = 256
MAX_PASSWORD_BYTES: Final = 1_024


def verifier_of(mechanism: str, iterations: int, salt: bytes, salted_password: bytes) -> Verifier:
    """Return the verifier for the result of PBKDF2, which is what Kafka's clients send."""
    name = HASH_NAMES[mechanism]
    stored_key = hashlib.new(name, hmac.digest(salted_password, b"Client Key", name)).digest()
    server_key = hmac.digest(salted_password, b"Server Key", name)
    return Verifier(mechanism, iterations, salt, stored_key, server_key)


def derive_verifier(mechanism: str, iterations: int, salt: bytes, password: str) -> Verifier:
    """Hash a password. As in Kafka, it is not normalized. This takes milliseconds."""
    salted = hashlib.pbkdf2_hmac(HASH_NAMES[mechanism], password.encode(), salt, iterations)
    return verifier_of(mechanism, iterations, salt, salted)


def derive_password(password: str, random: Random, like: Password | None = None) -> Password:
    """Return verifiers for all mechanisms, with the salts and iterations that `like` has."""
    verifiers = []
    for mechanism in HASH_NAMES:
        old = like and like.verifier(mechanism)
        salt = old.salt if old else random.randbytes(SALT_BYTES)
        iterations = old.iterations if old else ITERATIONS
        verifiers.append(derive_verifier(mechanism, iterations, salt, password))
    return Password(tuple(verifiers))


def check_password(password: str) -> None:
    """Raise InvalidArgument unless every protocol can carry the password."""
    try:
        is_valid = 0 < len(password.encode()) <= MAX_PASSWORD_BYTES and "\0" not in password
    except UnicodeEncodeError:
        is_valid = False
    if not is_valid:
        raise InvalidArgument(
            f"invalid password; use 1 to {MAX_PASSWORD_BYTES:,} bytes of UTF-8, without NUL"
        )
    if password.startswith("token:"):
        raise InvalidArgument("a password that starts with `token:` means a token; use another")


def check_verifier(verifier: Verifier) -> None:
    """Raise InvalidArgument for an unknown mechanism, or for parameters that are out of range."""
    if verifier.mechanism not in HASH_NAMES:
        raise InvalidArgument(
            f"unknown mechanism {quoted(verifier.mechanism)}; use {' or '.join(HASH_NAMES)}"
        )
    if not MIN_ITERATIONS <= verifier.iterations <= MAX_ITERATIONS:
        raise InvalidArgument(
            f"invalid number of iterations {verifier.iterations}; use {MIN_ITERATIONS} to"
            f" {MAX_ITERATIONS}"
        )
    if not 0 < len(verifier.salt) <= MAX_SALT_BYTES:
        raise InvalidArgument(
            f"the salt has {len(verifier.salt):,} bytes; use 1 to {MAX_SALT_BYTES}"
        )
