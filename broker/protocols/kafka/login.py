"""Logs a client in by SASL, which also chooses the connection's namespace.

Without SASL, a client has the identity of its TLS certificate, if any, and the default namespace.
"""

from __future__ import annotations

from typing import Final

from broker.access.rules import Resource, namespace_resource
from broker.api.request_limits import shortened
from broker.protocols.credentials import password_header
from broker.protocols.kafka.client import Client
from broker.protocols.kafka.errors import Code
from broker.protocols.kafka.messages.cluster import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT

PLAIN: Final = "PLAIN"
MECHANISMS: Final = (PLAIN, "OAUTHBEARER")


class Login:
    """The SASL state of one connection."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._mechanism = ""
        self.is_done = False
        """Whether the client may send any request."""
        self.is_in_use = False
        """Whether the identity and namespace are final, so that a login can only renew them."""
        self.has_failed = False
        self.expects_bare_token = False
        """After version 0 of the handshake, the next frame is a token without a header."""

    async def start(self) -> None:
        """Accept the client at once if it needs no SASL."""
        client = self._client
        found = await client.credentials.identify("")
        if await client.broker.access.allows(found, "cluster.get", Resource()):
            client.credentials.principal, self.is_done = found, True

    async def check(self) -> None:
        """Raise Unauthorized unless the client may send a request other than those of the login."""
        if not self.is_done:
            await self._client.credentials.log_in("")
        self.is_done = self.is_in_use = True

    async def handshake(self, request: SaslHandshakeRequest) -> SaslHandshakeResponse:
        """Choose the SASL mechanism. An unsupported one sets `has_failed`."""
        if request.mechanism not in MECHANISMS:
            self.has_failed = True
            return SaslHandshakeResponse(Code.UNSUPPORTED_SASL_MECHANISM, MECHANISMS)
        self._mechanism = request.mechanism
        self.expects_bare_token = self._client.header.version == 0
        return SaslHandshakeResponse(Code.NONE, MECHANISMS)

    async def authenticate(self, request: SaslAuthenticateRequest) -> SaslAuthenticateResponse:
        """Log in or renew the credentials. A refusal sets `has_failed`."""
        mechanism, self._mechanism, self.expects_bare_token = self._mechanism, "", False
        client, self.has_failed = self._client, True
        if not mechanism:
            return SaslAuthenticateResponse(Code.ILLEGAL_SASL_STATE, "send SaslHandshake first")
        try:
            header, named = (_plain if mechanism == PLAIN else _bearer)(request.token.decode())
            namespace = namespace_resource(named or f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}")
            if self.is_in_use and namespace != client.namespace:
                raise Unauthorized("the new credentials name another namespace; connect again")
            await client.credentials.log_in(header, again=self.is_in_use)
        except UnicodeDecodeError:
            return SaslAuthenticateResponse(Code.SASL_AUTHENTICATION_FAILED, "not UTF-8")
        except (Unauthorized, InvalidArgument) as error:
            return SaslAuthenticateResponse(Code.SASL_AUTHENTICATION_FAILED, shortened(str(error)))
        client.namespace, self.is_done, self.is_in_use, self.has_failed = (
            namespace,
            True,
            True,
            False,
        )
        if (ends_ms := client.principal.ends_ms) is None:
            return SaslAuthenticateResponse()
        left_ms = min(max(ends_ms - client.broker.clock.wall_ms(), 1), 1 << 40)
        return SaslAuthenticateResponse(session_lifetime_ms=int(left_ms))


def _plain(message: str) -> tuple[str, str]:
    """Return the `authorization` header and the namespace in a message of RFC 4616."""
    if len(parts := message.split("\0")) != 3 or parts[0] not in ("", parts[1]):
        raise InvalidArgument("invalid PLAIN message; send only a user name and a password")
    _, user, password = parts
    namespace = ""
    if user.count("/") >= 2:
        tenant, local, user = user.split("/", 2)
        namespace = f"{tenant}/{local}"
    return password_header(user, password), namespace


def _bearer(message: str) -> tuple[str, str]:
    """Return the `authorization` header and the namespace in a message of RFC 7628."""
    pairs = {key: value for key, _, value in (one.partition("=") for one in message.split("\x01"))}
    scheme, _, token = pairs.get("auth", "").partition(" ")
    if scheme.lower() != "bearer":
        raise InvalidArgument("invalid OAUTHBEARER message; it must have auth=Bearer TOKEN")
    return f"Bearer {token.strip()}", pairs.get("namespace", "")
