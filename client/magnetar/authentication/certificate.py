"""A client certificate, which the TLS handshake presents."""

from __future__ import annotations

import os


class AuthenticationTLS:
    """PEM files for `magnetar+tls://`. They are read again for each new connection."""

    def __init__(
        self, certificate_path: str | os.PathLike[str], private_key_path: str | os.PathLike[str]
    ) -> None:
        self.certificate_path = os.fspath(certificate_path)
        self.private_key_path = os.fspath(private_key_path)

    async def header(self) -> str:
        """Empty: the connection says who the client is."""
        return ""
