"""The interface between a broker and its authentication providers, including your own.

A distribution offers a provider by an entry point in the group `magnetar.authentication`, and
`--authentication-provider NAME=ARGUMENT` has the broker call it with the argument.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final, Protocol, runtime_checkable

from magnetar.errors import Unauthorized

TOKEN_ID_CHARACTERS: Final = 32
MAX_TOKEN_CHARACTERS: Final = 32_768


@dataclass(frozen=True, slots=True, repr=False)
class Credentials:
    """What a client presents: a bearer token, or a user name and password, or a certificate."""

    token: str = ""
    username: str = ""
    password: str = ""
    certificate: bytes = b""
    """In DER. The TLS handshake has verified it."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who a client is."""

    role: str
    ends_s: float | None = None
    """When the credentials expire, in seconds since 1970."""
    groups: tuple[str, ...] = ()
    """More roles, whose permissions the client has too."""


@runtime_checkable
class Provider(Protocol):
    """The broker caches identities, and limits the number and duration of calls."""

    def accepts(self, credentials: Credentials) -> bool:
        """Whether they are of this provider's kind. Others never wait for this provider."""

    async def identify(self, credentials: Credentials) -> Identity | None:
        """Return None to leave the credentials to the next provider, or raise Unauthorized to
        refuse them. After any other exception the client is told to try again. This runs in the
        broker's event loop and must not block."""


def check_token_size(token: str) -> None:
    """Raise Unauthorized for a token that is too large for brokers."""
    if len(token) > MAX_TOKEN_CHARACTERS:
        raise Unauthorized(
            f"the token has {len(token)} characters, above {MAX_TOKEN_CHARACTERS}; get one with"
            " fewer groups or other claims"
        )


def token_id(token: str) -> str:
    """Names a token in logs and revocations without revealing it.

    The signature of a JWT is left out: its holder can rewrite it so that it is still valid.
    """
    signed = token.rpartition(".")[0] if token.count(".") == 2 else token
    return hashlib.sha256(signed.encode()).hexdigest()[:TOKEN_ID_CHARACTERS]
