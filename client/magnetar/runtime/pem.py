"""Reads certificates and private keys. Every function raises InvalidArgument."""

from __future__ import annotations

import re
import ssl
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument

CERTIFICATE: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.+?-----END \1-----", re.DOTALL)
_DER_SEQUENCE: Final = b"\x30"


def read_certificates(path: str) -> bytes:
    """The certificates of a PEM or DER file, as PEM."""
    content = _read(path)
    if found := CERTIFICATE.findall(content):
        return b"\n".join([*found, b""])
    if content.startswith(_DER_SEQUENCE):
        return ssl.DER_cert_to_PEM_cert(content).encode()
    raise InvalidArgument(
        f"{path} has no certificate: give an ASCII file with `-----BEGIN CERTIFICATE-----`")


def read_private_key(path: str) -> bytes:
    """The private key of a PEM file."""
    found = _PRIVATE_KEY.search(_read(path))
    if found is None:
        raise InvalidArgument(
            f"{path} has no private key: give an ASCII file with `-----BEGIN PRIVATE KEY-----`")
    if b"ENCRYPTED" in found[0]:
        raise InvalidArgument(
            f"the key in {path} has a password; remove it with `openssl pkey -in {path} -out NEW`")
    return found[0] + b"\n"


def load_pair(context: ssl.SSLContext, certificate_path: str, key_path: str) -> tuple[bytes, bytes]:
    """Load a certificate and its key into the context. Returns the key and the chain, for gRPC."""
    chain, key = read_certificates(certificate_path), read_private_key(key_path)
    try:
        context.load_cert_chain(certificate_path, key_path, password="")
    except OSError as error:
        raise InvalidArgument(
            f"cannot use the certificate {certificate_path} with the key {key_path}: both must be"
            f" in PEM format, and the key must belong to the first certificate ({error})"
        ) from error
    return key, chain


def _read(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
