"""Encodes bytes as URL-safe text for clients to send back, with a checksum that covers a scope."""

from binascii import a2b_base64, b2a_base64
from typing import Final

from crc32c import crc32c

_CHECKSUM_BYTES: Final = 4
_TO_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")
_FROM_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")


class ChecksummedText:
    """Detects text that is damaged or belongs to another scope. It does not prevent forgery."""

    def __init__(self, *scope: str) -> None:
        self._seed = crc32c("".join(f"{name}\0" for name in scope).encode())

    def encode(self, body: bytes) -> str:
        checked = body + crc32c(body, self._seed).to_bytes(_CHECKSUM_BYTES)
        return b2a_base64(checked).translate(_TO_URL_SAFE, b"=\n").decode()

    def decode(self, text: str) -> bytes:
        """Return the body. Raises ValueError."""
        padded = text.encode().translate(_FROM_URL_SAFE) + b"=" * (-len(text) % 4)
        data = a2b_base64(padded, strict_mode=True)
        body = data[:-_CHECKSUM_BYTES]
        if data[-_CHECKSUM_BYTES:] != crc32c(body, self._seed).to_bytes(_CHECKSUM_BYTES):
            raise ValueError("wrong checksum")
        return body
