"""Authenticates a connection, and asks its client for new credentials before they expire."""

from base64 import b64encode
from typing import Final

from broker.protocols.credentials import ConnectionCredentials
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.frames import text
from magnetar.errors import NotSupported

REFRESH: Final = b"PulsarAuthRefresh"
"""The challenge at which a client gets new credentials from its provider."""
REFRESH_AHEAD_S: Final = 60.0
MIN_REFRESH_S: Final = 0.25


class ConnectionLogin(ConnectionCredentials):
    """The credentials of a Pulsar connection, which its client renews when challenged."""

    def __init__(self, client: PulsarClient, certificate: bytes) -> None:
        super().__init__(client.broker, client.connection, certificate)
        self._client = client
        self._method = ""

    async def connect(self, request: pb.Connect) -> None:
        """Authenticate the client. Raises Unauthorized, NotSupported or ConnectionFailed."""
        if request.original_principal:
            raise NotSupported(
                "a proxy cannot act for another role; connect the client to the brokers directly"
            )
        self._method = text(request.auth_method)
        await self.log_in(self._header(request.auth_data))

    async def refresh(self, response: pb.AuthExchange) -> None:
        """Replace the credentials. Raises Unauthorized unless they give the same roles."""
        await self.log_in(self._header(response.auth.data), again=True)

    def _header(self, data: bytes) -> str:
        if self._method == "basic":
            return f"Basic {b64encode(data).decode()}"
        return f"Bearer {data.decode('latin-1')}" if data and self._method != "tls" else ""

    async def challenge(self) -> None:
        """Ask for new credentials ever more often, since a client may answer with its old ones."""
        clock = self._client.broker.clock
        while self.principal.ends_ms is not None:
            left_s = (self.principal.ends_ms - clock.wall_ms()) / 1000
            if left_s <= 0:
                return
            await clock.sleep(max(left_s - REFRESH_AHEAD_S, left_s / 2, MIN_REFRESH_S))
            self._client.send("auth_challenge", auth={"method": self._method, "data": REFRESH})
