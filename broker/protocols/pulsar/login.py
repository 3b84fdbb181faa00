"""Authenticates a connection, and asks its client for new credentials before they expire."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import replace
from typing import Final

from broker.access.rules import Resource
from broker.api import Login, Principal
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.frames import text
from broker.protocols.pulsar.link import Link
from magnetar.errors import NotSupported, Unauthorized
from metadata.brokers import PULSAR

REFRESH: Final = b"PulsarAuthRefresh"
"""The challenge at which a client gets new credentials from its provider."""
REFRESH_AHEAD_S: Final = 60.0
MIN_REFRESH_S: Final = 0.25


class ConnectionLogin:
    """The credentials of a connection. All its producers and consumers use the latest ones."""

    def __init__(self, link: Link, certificate: bytes) -> None:
        self._link = link
        self._certificate = certificate
        self._logins: dict[object, Login] = {}
        self._method = ""
        host, port = link.address.host, link.address.port
        self._peer = f"ipv6:[{host}]:{port}" if ":" in host else f"ipv4:{host}:{port}"
        self.principal = Principal(self._peer, problem="the client has not logged in")

    async def connect(self, request: pb.Connect) -> None:
        """Authenticate the client. Raises Unauthorized, NotSupported or ConnectionFailed."""
        if request.original_principal:
            raise NotSupported(
                "a proxy cannot act for another role; connect the client to the brokers directly"
            )
        self._method = text(request.auth_method)
        self.principal = await self._authenticate(self._method, request.auth_data)
        if request.features.auth_refresh and self.principal.ends_ms is not None:
            self._link.spawn(self._challenge())

    async def refresh(self, response: pb.AuthExchange) -> None:
        """Replace the credentials. Raises Unauthorized unless they give the same roles."""
        renewed = await self._authenticate(self._method, response.auth.data)
        if not renewed.has_roles_of(self.principal):
            raise Unauthorized("the new credentials have other roles; connect again")
        self.principal = renewed
        for login in self._logins.values():
            login.principal = renewed

    def principal_for(self, stream: object) -> Principal:
        """Return the principal for a producer or consumer. Call `forget` when that has ended."""
        login = self._logins[stream] = Login(self.principal)
        return replace(self.principal, login=login)

    def forget(self, stream: object) -> None:
        self._logins.pop(stream, None)

    async def _authenticate(self, method: str, data: bytes) -> Principal:
        broker, header = self._link.broker, ""
        if method == "basic":
            header = f"Basic {b64encode(data).decode()}"
        elif data and method != "tls":
            header = f"Bearer {data.decode('latin-1')}"
        found = await broker.access.principal(self._peer, header, self._certificate)
        await broker.permit(found, "cluster.get", Resource())
        return replace(found, protocol=PULSAR)

    async def _challenge(self) -> None:
        """Ask ever more often, since a client may answer with its old credentials until late."""
        clock = self._link.broker.clock
        while self.principal.ends_ms is not None:
            left_s = (self.principal.ends_ms - clock.wall_ms()) / 1000
            if left_s <= 0:
                return
            await clock.sleep(max(left_s - REFRESH_AHEAD_S, left_s / 2, MIN_REFRESH_S))
            self._link.send("auth_challenge", auth={"method": self._method, "data": REFRESH})
