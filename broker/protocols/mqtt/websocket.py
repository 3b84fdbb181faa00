"""The WebSocket handshake and frames around a connection's packets."""

from collections.abc import Callable, Collection
from typing import Final
from urllib.parse import urlsplit

from wsproto import ConnectionType, WSConnection, events
from wsproto.connection import ConnectionState
from wsproto.utilities import RemoteProtocolError

from magnetar.errors import InvalidFrame
from magnetar.runtime.host_names import host_problem

SUBPROTOCOLS: Final = ("mqtt", "mqttv3.1")
NORMAL_CLOSURE: Final = 1000


class WebSocket:
    """The server's end of a WebSocket that carries MQTT packets.

    `names` are the host names to accept, or None if the port needs a login. Only then is a page of
    another site accepted, and it cannot use a certificate.
    """

    def __init__(self, write: Callable[[bytes], None], names: Collection[str] | None) -> None:
        self._connection = WSConnection(ConnectionType.SERVER)
        self._write = write
        self._names = names
        self.is_from_other_site = False
        self.is_closed = False

    def unwrap(self, data: bytes) -> bytes:
        """Return the bytes of packets that have arrived. Raises InvalidFrame."""
        parts: list[bytes | bytearray] = []
        try:
            self._connection.receive_data(data)
            for event in self._connection.events():
                if isinstance(event, events.BytesMessage):
                    parts.append(event.data)
                elif isinstance(event, events.Request):
                    self._shake_hands(event)
                elif isinstance(event, events.Ping):
                    self._write(self._connection.send(event.response()))
                elif not isinstance(event, events.Pong):  # a close, or text
                    self.is_closed = True
                    break
        except (RemoteProtocolError, ValueError) as error:
            self._reject(400, f"this port serves MQTT, also over WebSocket: {error}")
        return b"".join(parts)

    def _shake_hands(self, request: events.Request) -> None:
        origin = dict(request.extra_headers).get(b"origin", b"").decode("latin-1")
        host = urlsplit(f"//{request.host}").hostname
        self.is_from_other_site = bool(origin) and urlsplit(origin).hostname != host
        if self._names is not None:
            if problem := host_problem(request.host, self._names):
                self._reject(403, problem)
            if self.is_from_other_site:
                self._reject(403, "pages of other hosts need --access-control enforce")
        chosen = next((one for one in SUBPROTOCOLS if one in request.subprotocols), None)
        self._write(self._connection.send(events.AcceptConnection(chosen)))

    def _reject(self, status: int, text: str) -> None:
        if self._connection.state is ConnectionState.CONNECTING:
            head = f"HTTP/1.1 {status} Refused\r\nContent-Type: text/plain\r\nConnection: close"
            self._write(f"{head}\r\n\r\n{text}\n".encode(errors="replace"))
        raise InvalidFrame(text)

    def send(self, data: bytes) -> None:
        """Send packets as one binary message, unless the WebSocket is not open."""
        if self._connection.state is ConnectionState.OPEN:
            self._write(self._connection.send(events.BytesMessage(data)))

    def close(self) -> None:
        """Send the close frame if one is due. The caller closes the socket."""
        if self._connection.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING):
            self._write(self._connection.send(events.CloseConnection(NORMAL_CLOSURE)))
