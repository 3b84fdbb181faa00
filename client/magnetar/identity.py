"""The interface between a broker and its authentication providers, built-in or custom.

A Python distribution registers a provider as an entry point in the group `magnetar.authentication`.
With `--authentication-provider NAME=ARGUMENT`, the broker calls that entry point with the argument.
"""

import hashlib
from dataclasses import dataclass
from typing import Final, Protocol, runtime_checkable

from magnetar.errors import Unauthorized

TOKEN_ID_CHARACTERS: Final = 32
MAX_TOKEN_CHARACTERS: Final = 32_768


@dataclass(frozen=True, slots=True, repr=False)
class Credentials:
    """The credentials of a client: a bearer token, a user name and password, or a certificate."""

    token: str = ""
    username: str = ""
    password: str = ""
    certificate: bytes = b""
    """The client's certificate in DER, already verified by the TLS handshake."""
    tenant: str = ""
    """The tenant that a Kafka, AMQP or MQTT client with a password names. It is unverified."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of an authenticated client."""

    role: str
    ends_s: float | None = None
    """The time when the credentials expire, in seconds since the epoch. None means never."""
    groups: tuple[str, ...] = ()
    """Additional roles whose permissions the client also has."""


@runtime_checkable
class Provider(Protocol):
    """An authentication provider.

    The broker caches the identities that a provider returns. It also limits the number and the
    duration of calls to the provider.
    """

    def accepts(self, credentials: Credentials) -> bool:
        """Return whether this provider handles this kind of credentials.

        The broker calls `identify` only if this returns True. A slow provider thus delays only the
        clients whose credentials it handles.
        """

    async def identify(self, credentials: Credentials) -> Identity | None:
        """Verify credentials. This runs in the broker's event loop and must not block.

        If this method raises any exception other than `Unauthorized`, the client gets a retryable
        error.

        Args:
            credentials: Credentials for which `accepts` returned True.

        Returns:
            The client's identity, or None to pass the credentials to the next provider.

        Raises:
            Unauthorized: The credentials are refused.
        """


def check_token_size(token: str) -> None:
    """Raise Unauthorized for a token that is too large for brokers."""
    if len(token) > MAX_TOKEN_CHARACTERS:
        raise Unauthorized(
            f"the token is too long: {len(token)} characters, but the limit is"
            f" {MAX_TOKEN_CHARACTERS}; get a token with fewer claims, such as fewer groups"
        )


def token_id(token: str) -> str:
    """Return an id that identifies a token in logs and revocations without revealing the token.

    For a JWT, the id does not depend on the signature. A token's holder can alter a signature so
    that it stays valid. If that changed the id, the holder could evade a revocation.
    """
    signed = token.rpartition(".")[0] if token.count(".") == 2 else token
    return hashlib.sha256(signed.encode()).hexdigest()[:TOKEN_ID_CHARACTERS]
