"""Reads certificates and private keys. Invalid files raise InvalidArgument."""

import re
import ssl
from base64 import b64decode
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument

CERTIFICATE: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL
)
_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.+?-----END \1-----", re.DOTALL
)
_DER_SEQUENCE: Final = b"\x30"
_KEY_KINDS: Final = {
    "RSA": "06092a864886f70d010101",
    "P-256": "06082a8648ce3d030107",
    "P-384": "06052b81040022",
    "P-521": "06052b81040023",
    "Ed25519": "06032b65700321",
    "Ed448": "06032b6571033a",
}
"""The DER bytes that identify the type of a certificate's public key (not of its signature)."""


def key_kind(chain: bytes) -> str:
    """Return the key type of the first certificate, such as `P-256`, or "" if it is unknown."""
    der = b64decode(chain.split(b"-----")[2])
    return next((name for name, mark in _KEY_KINDS.items() if bytes.fromhex(mark) in der), "")


def read_certificates(path: str) -> bytes:
    """Read the certificates in a PEM or DER file, and return them as PEM."""
    content = _read(path)
    if found := CERTIFICATE.findall(content):
        return b"\n".join([*found, b""])
    if content.startswith(_DER_SEQUENCE):
        return ssl.DER_cert_to_PEM_cert(content).encode()
    raise InvalidArgument(
        f"{path} has no certificate: give a UTF-8 PEM file with `-----BEGIN CERTIFICATE-----`"
    )


def read_private_key(path: str) -> bytes:
    """Read the private key in a PEM file."""
    found = _PRIVATE_KEY.search(_read(path))
    if found is None:
        raise InvalidArgument(
            f"{path} has no private key: give a UTF-8 PEM file with `-----BEGIN PRIVATE KEY-----`"
        )
    if b"ENCRYPTED" in found[0]:
        raise InvalidArgument(
            f"cannot use the key in {path}: it has a password; remove the password with `openssl"
            f" pkey -in {path} -out NEW`"
        )
    return found[0] + b"\n"


def load_pair(context: ssl.SSLContext, certificate_path: str, key_path: str) -> tuple[bytes, bytes]:
    """Load a certificate and its private key into the context.

    Return the key and the certificate chain as PEM, for use by gRPC.
    """
    chain, key = read_certificates(certificate_path), read_private_key(key_path)
    try:
        context.load_cert_chain(certificate_path, key_path, password="")
    except OSError as error:
        raise InvalidArgument(
            f"cannot use the certificate {certificate_path} with the key {key_path}: both must be"
            " in PEM format with LF or CRLF line ends, and the key must belong to the first"
            f" certificate ({error})"
        ) from error
    return key, chain


def _read(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
