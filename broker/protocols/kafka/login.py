"""Logs a client in by SASL, which also chooses the connection's namespace.

Without SASL, a client has the identity of its TLS certificate, if any, and the default namespace.
SCRAM needs a stored user and its password even without access control, because the client checks
that the server knows the password's verifier.
"""

import secrets
from typing import Final, NamedTuple

from broker.access.providers import WRONG_PASSWORD
from broker.access.rules import Resource, namespace_resource
from broker.api.request_limits import shortened
from broker.protocols.credentials import password_header
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages.cluster import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from broker.protocols.kafka.scram import ScramExchange
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from metadata.users import UserRecord, Verifier
from tenants.passwords import HASH_NAMES

PLAIN: Final = "PLAIN"
MECHANISMS: Final = (PLAIN, "OAUTHBEARER", *HASH_NAMES)
NONCE_BYTES: Final = 24


class _Challenged(NamedTuple):
    """A SCRAM login between its two rounds."""

    exchange: ScramExchange
    namespace: Resource
    name: str
    user: UserRecord | None
    verifiers: tuple[Verifier, ...]


class SaslLogin:
    """The SASL state of one connection."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client
        self._mechanism = ""
        self._challenged: _Challenged | None = None
        self.is_done = False
        """Whether the client may send any request."""
        self.is_in_use = False
        """Whether the identity and namespace are final, so that a login can only renew them."""
        self.has_failed = False
        self.expects_bare_token = False
        """After version 0 of the handshake, the login's frames are tokens without a header."""

    async def start(self) -> None:
        """Accept the client at once if it needs no SASL."""
        client = self._client
        found = await client.credentials.identify("")
        if await client.broker.access.is_logged_in(found):
            client.credentials.principal, self.is_done = found, True

    async def check(self) -> None:
        """Raise Unauthorized unless the client may send a request other than those of the login.

        The first such request of a client without SASL can raise TooManyConnections.
        """
        if not self.is_done:
            await self._client.credentials.log_in("")
        if not self.is_in_use:
            await self._client.credentials.admit(self._client.namespace)
        self.is_done = self.is_in_use = True

    async def handshake(self, request: SaslHandshakeRequest) -> SaslHandshakeResponse:
        """Choose the SASL mechanism. A refusal sets `has_failed`."""
        if self._challenged is not None:
            self.has_failed = True
            return SaslHandshakeResponse(KafkaCode.ILLEGAL_SASL_STATE, MECHANISMS)
        if request.mechanism not in MECHANISMS:
            self.has_failed = True
            problem = (
                f"unknown mechanism {quoted(request.mechanism)}; use {' or '.join(MECHANISMS)}"
            )
            self._client.credentials.refused(Unauthorized(problem), "")
            return SaslHandshakeResponse(KafkaCode.UNSUPPORTED_SASL_MECHANISM, MECHANISMS)
        self._mechanism = request.mechanism
        self.expects_bare_token = self._client.header.version == 0
        return SaslHandshakeResponse(KafkaCode.NONE, MECHANISMS)

    async def authenticate(self, request: SaslAuthenticateRequest) -> SaslAuthenticateResponse:
        """Do one round of a login, or of a renewal. A refusal sets `has_failed`.

        Raises TooManyConnections, so that the connection is closed without a response. Clients take
        any error in the response for wrong credentials, and Java's does not retry.
        """
        client, self.has_failed = self._client, True
        if not self._mechanism:
            return SaslAuthenticateResponse(
                KafkaCode.ILLEGAL_SASL_STATE, "send SaslHandshake first"
            )
        try:
            if self._mechanism not in HASH_NAMES:
                token = await self._log_in(request.token.decode())
            elif self._challenged is None:
                token = await self._challenge(request.token)
            else:
                token = await self._verify(self._challenged, request.token)
        except UnicodeDecodeError:
            return SaslAuthenticateResponse(KafkaCode.SASL_AUTHENTICATION_FAILED, "not UTF-8")
        except (Unauthorized, InvalidArgument) as error:
            return SaslAuthenticateResponse(
                KafkaCode.SASL_AUTHENTICATION_FAILED, shortened(str(error))
            )
        self.has_failed = False
        if self._challenged is not None or (ends_ms := client.principal.ends_ms) is None:
            return SaslAuthenticateResponse(token=token)
        left_ms = min(max(ends_ms - client.broker.clock.wall_ms(), 1), 1 << 40)
        return SaslAuthenticateResponse(token=token, session_lifetime_ms=int(left_ms))

    async def _log_in(self, message: str) -> bytes:
        header, named = (_plain if self._mechanism == PLAIN else _bearer)(message)
        namespace = _namespace(named)
        self._check_namespace(namespace)
        await self._client.credentials.log_in(header, again=self.is_in_use, tenant=namespace.tenant)
        await self._finish(namespace)
        return b""

    async def _challenge(self, first: bytes) -> bytes:
        access, mechanism = self._client.broker.access, self._mechanism
        exchange = ScramExchange(HASH_NAMES[mechanism], first)
        named, name = _split_user(exchange.username)
        namespace = _namespace(named)
        user = await access.scram_user(mechanism, name, namespace.tenant)
        invented = access.scram.invented(mechanism, name, namespace.tenant)
        verifiers = (user.verifiers(mechanism) if user else ()) or (invented,)
        self._challenged = _Challenged(exchange, namespace, name, user, verifiers)
        nonce = secrets.token_hex(NONCE_BYTES)
        return exchange.challenge(verifiers[0].salt, verifiers[0].iterations, nonce)

    async def _verify(self, challenged: _Challenged, final: bytes) -> bytes:
        exchange, namespace, name, user, verifiers = challenged
        exchange.read_proof(final)
        proved = [one for one in verifiers if exchange.proves(one.stored_key)]
        if user is None or not proved:
            error = Unauthorized(WRONG_PASSWORD)
            self._client.credentials.refused(error, namespace.tenant, name)
            await self._client.broker.access.scram.failed(name)
            raise error
        self._check_namespace(namespace)
        await self._client.credentials.log_in_user(user, proved[0], again=self.is_in_use)
        await self._finish(namespace)
        return exchange.signature(proved[0].server_key)

    def _check_namespace(self, namespace: Resource) -> None:
        if self.is_in_use and namespace != self._client.namespace:
            raise Unauthorized("the new credentials name another namespace; connect again")

    async def _finish(self, namespace: Resource) -> None:
        if not self.is_in_use:
            await self._client.credentials.admit(namespace)
        self._client.namespace, self.is_done, self.is_in_use = namespace, True, True
        self._mechanism, self._challenged, self.expects_bare_token = "", None, False


def _namespace(named: str) -> Resource:
    return namespace_resource(named or f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}")


def _split_user(user: str) -> tuple[str, str]:
    """Return the namespace in [TENANT/NAMESPACE/]NAME, or "", and the name."""
    if user.count("/") < 2:
        return "", user
    tenant, local, name = user.split("/", 2)
    return f"{tenant}/{local}", name


def _plain(message: str) -> tuple[str, str]:
    """Return the `authorization` header and the namespace in a message of RFC 4616."""
    if len(parts := message.split("\0")) != 3 or parts[0] not in ("", parts[1]):
        raise InvalidArgument("invalid PLAIN message; send only a user name and a password")
    namespace, name = _split_user(parts[1])
    return password_header(name, parts[2]), namespace


def _bearer(message: str) -> tuple[str, str]:
    """Return the `authorization` header and the namespace in a message of RFC 7628."""
    pairs = {key: value for key, _, value in (one.partition("=") for one in message.split("\x01"))}
    scheme, _, token = pairs.get("auth", "").partition(" ")
    if scheme.lower() != "bearer":
        raise InvalidArgument("invalid OAUTHBEARER message; it must have auth=Bearer TOKEN")
    return f"Bearer {token.strip()}", pairs.get("namespace", "")
