"""Short-lived tokens with which brokers authenticate to each other.

A broker signs its tokens with a key derived from the cluster key, which only brokers and bookies
have. A token names the client that the broker acts for, so the client's own secret is never
forwarded.
"""

import hmac
from contextlib import suppress
from dataclasses import fields
from typing import Any, Final

import jwt
from cachetools import LRUCache

from broker.api.requests import Principal
from magnetar.admin.connection_values import ClientInfo
from magnetar.errors import Unauthorized
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock
from metadata.cluster import ClusterKeys

SCHEME: Final = "Broker "
BROKER_TOKEN_S: Final = 300
"""The lifetime in seconds of the tokens that brokers use to authenticate to each other.

It is also the largest tolerated clock skew between brokers.
"""

REMEMBERED_TOKENS: Final = 256

_ALGORITHM: Final = "HS256"
_BROKERS: Final = "magnetar-brokers"
_CLIENT_FIELDS: Final = tuple(one.name for one in fields(ClientInfo))


class BrokerTokens:
    """Writes and verifies the `authorization` headers that brokers send to each other."""

    def __init__(self, keys: ClusterKeys, broker_id: BrokerId, clock: Clock) -> None:
        self._keys = keys
        self._broker_id = broker_id
        self._clock = clock
        # A caller's requests within one second have the same token, and PyJWT is slow.
        self._signed = LRUCache[tuple[bytes, str], str](REMEMBERED_TOKENS)
        self._verified = LRUCache[str, tuple[bytes, dict[str, Any]]](REMEMBERED_TOKENS)

    def header(self, principal: Principal) -> str:
        claims: dict[str, Any] = {
            "iss": _BROKERS,
            "sub": self._broker_id,
            "exp": self._clock.wall_ms() // 1000 + BROKER_TOKEN_S,
        }
        if not principal.is_broker:
            claims["for"] = {
                name: getattr(principal, name)
                for name in ("peer", "role", "ends_ms", "problem", "groups", "token_id")
            }
            if (client := principal.client) is not None:
                claims["client"] = {name: getattr(client, name) for name in _CLIENT_FIELDS}
        key = self._keys.current
        if (token := self._signed.get(signed := (key, repr(claims)))) is None:
            token = self._signed[signed] = jwt.encode(claims, _derived(key), _ALGORITHM)
        return SCHEME + token

    def principal(self, peer: str, header: str) -> Principal | None:
        """Return the principal named by the broker token in an `authorization` header.

        Return None if the header holds no broker token. Raises Unauthorized for an invalid or
        expired token.
        """
        if not header.startswith(SCHEME):
            return None
        claims = self._claims(header.removeprefix(SCHEME))
        if (caller := claims.get("for")) is None:
            return Principal(peer, claims["sub"], is_broker=True)
        return Principal(
            caller["peer"],
            caller["role"],
            caller["ends_ms"],
            caller["problem"],
            via=claims["sub"],
            groups=tuple(caller["groups"]),
            token_id=caller["token_id"],
            forwarded_client=_client(claims.get("client")),
        )

    def _claims(self, token: str) -> dict[str, Any]:
        if (verified := self._verified.get(token)) is not None:
            key, claims = verified
            if key in self._keys.accepted and claims["exp"] * 1000 > self._clock.wall_ms():
                return claims
        for key in self._keys.accepted:
            with suppress(jwt.InvalidTokenError, UnicodeError):
                claims = jwt.decode(
                    token,
                    _derived(key),
                    algorithms=[_ALGORITHM],
                    issuer=_BROKERS,
                    options={"require": ["exp", "sub"]},
                )
                self._verified[token] = key, claims
                return claims
        raise Unauthorized(
            "invalid broker token: it is from another cluster, or the brokers' clocks differ by"
            f" more than {BROKER_TOKEN_S // 60} minutes"
        )


def _client(given: dict[str, str] | None) -> ClientInfo | None:
    return None if given is None else ClientInfo(*(given.get(name, "") for name in _CLIENT_FIELDS))


def _derived(cluster_key: bytes) -> bytes:
    return hmac.digest(cluster_key, _BROKERS.encode(), "sha256")
