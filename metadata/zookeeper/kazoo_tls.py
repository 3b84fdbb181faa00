"""TLS for kazoo's connections, which avoids two problems of kazoo's own TLS support.

First, kazoo always trusts the system's certificate authorities in addition to the configured
authorities. Second, kazoo waits for the socket to become readable even if decrypted replies are
already buffered. Those replies are then delayed until the next ping.
"""

import ssl
from collections.abc import Callable
from typing import Any

from serverlib.runtime.tls import explain


class KazooTls:
    """Patches a kazoo client to use TLS. `problem` explains the last failed handshake."""

    def __init__(self, client: Any, context: Callable[[], ssl.SSLContext]) -> None:
        context()  # reports unusable files here, not in kazoo's thread
        self.problem = ""
        self._context = context
        self._connection = connection = client._connection
        self._read, connection._read_socket = connection._read_socket, self._read_all
        self._connect, client.handler.create_connection = (
            client.handler.create_connection,
            self._connect_with_tls,
        )

    def _connect_with_tls(self, *, hostname: str, **named: Any) -> ssl.SSLSocket:
        with self._connect(**named) as plain:
            try:
                return self._context().wrap_socket(plain, server_hostname=hostname)
            except OSError as error:
                self.problem = explain(error, hostname)
                raise OSError(error.errno, self.problem) from error

    def _read_all(self, timeout_s: float) -> Any:
        while (closed := self._read(timeout_s)) is None and self._connection._socket.pending():
            pass
        return closed
