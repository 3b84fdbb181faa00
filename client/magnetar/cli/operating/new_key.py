"""Generates the keys for `magnetar token create-key`."""

import secrets
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from magnetar.errors import InvalidArgument
from magnetar.tokens import ALGORITHMS, EDWARDS, RSA_ALGORITHMS, SECRET_ALGORITHMS


def new_key(algorithm: str) -> tuple[bytes, bytes]:
    """Generate a signing key and its public key, as PEM.

    For an HMAC algorithm, returns a random secret and empty bytes. Raises InvalidArgument for an
    unknown algorithm.
    """
    by_name = {one.lower(): one for one in ALGORITHMS}
    match by_name.get(algorithm.lower()):
        case None:
            raise InvalidArgument(
                f"unknown algorithm {algorithm!r}; use one of {', '.join(ALGORITHMS)}"
            )
        case name if name in SECRET_ALGORITHMS:
            return f"{secrets.token_hex(32)}\n".encode(), b""
        case name if name in RSA_ALGORITHMS:
            made: Any = rsa.generate_private_key(65537, 3072)
        case name if name in EDWARDS:
            made = ed25519.Ed25519PrivateKey.generate()
        case name:
            curves: dict[str, ec.EllipticCurve] = {
                "ES256": ec.SECP256R1(),
                "ES384": ec.SECP384R1(),
                "ES512": ec.SECP521R1(),
            }
            made = ec.generate_private_key(curves[name])
    private = made.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    public = made.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return private, public
