"""Encodes bytes as URL-safe text for clients to send back, with a checksum that covers a scope."""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64encode
from typing import Final

from crc32c import crc32c

_CHECKSUM_BYTES: Final = 4


class ChecksummedText:
    """Detects text that is damaged or belongs to another scope. It does not prevent forgery."""

    def __init__(self, *scope: str) -> None:
        self._seed = crc32c("".join(f"{name}\0" for name in scope).encode())

    def encode(self, body: bytes) -> str:
        return urlsafe_b64encode(body + self._checksum(body)).decode().rstrip("=")

    def decode(self, text: str) -> bytes:
        """Return the body. Raises ValueError."""
        data = b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)
        body = data[:-_CHECKSUM_BYTES]
        if data[-_CHECKSUM_BYTES:] != self._checksum(body):
            raise ValueError("wrong checksum")
        return body

    def _checksum(self, body: bytes) -> bytes:
        return crc32c(body, self._seed).to_bytes(_CHECKSUM_BYTES)
