"""Authentication with a TLS client certificate."""

import os


class AuthenticationTLS:
    """Authenticates with a client certificate. It requires a `magnetar+tls://` URL.

    The files are read again for each new connection, so they can be renewed in place.

    Args:
        certificate_path: The PEM file with the certificate and its chain.
        private_key_path: The PEM file with the unencrypted private key.
    """

    def __init__(
        self, certificate_path: str | os.PathLike[str], private_key_path: str | os.PathLike[str]
    ) -> None:
        self.certificate_path = os.fspath(certificate_path)
        self.private_key_path = os.fspath(private_key_path)

    async def header(self) -> str:
        """Return the `authorization` header for a new call.

        Returns:
            An empty string, because the TLS handshake identifies the client.
        """
        return ""
