"""Identifies clients through the authentication providers, with a shared cache and limits."""

import asyncio
import logging
from base64 import b64decode
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from cachetools import TTLCache

from broker.access.providers import WRONG_PASSWORD, PasswordProvider
from broker.access.providers.stored_users import StoredUsersProvider
from broker.access.wrong_passwords import WrongPasswords
from broker.settings import AuthenticationLimits
from magnetar.concurrency.shielded import shielded
from magnetar.errors import ConnectionFailed, MagnetarError, Unauthorized
from magnetar.identity import Credentials, Identity, Provider, check_token_size
from magnetar.runtime.clock import Clock

LOG_INTERVAL_S: Final = 10.0
"""Each provider's failures are logged at most once in this many seconds."""
NO_CREDENTIALS: Final = "authentication is required"

_log = logging.getLogger(__name__)


def credentials_of(header: str, certificate: bytes, tenant: str = "") -> Credentials:
    """Extract the credentials from an `Authorization` header or a client certificate.

    If both are present, the header is used, because the certificate may belong to a proxy in front
    of the client. Raises Unauthorized for a malformed header.
    """
    if not header:
        return Credentials(certificate=certificate)
    scheme, _, value = header.strip().partition(" ")
    if scheme.lower() == "bearer" and value and value.isascii():
        check_token_size(value.strip())
        return Credentials(token=value.strip())
    if scheme.lower() == "basic":
        with suppress(ValueError):
            username, _, password = _text(b64decode(value.strip(), validate=True)).partition(":")
            if username and password:
                return Credentials(username=username, password=password, tenant=tenant)
    raise Unauthorized(
        "invalid Authorization header; send `Authorization: Bearer TOKEN`, or `Authorization:"
        " Basic` with USER:PASSWORD in Base64; no part may be empty"
    )


def _text(content: bytes) -> str:
    try:
        return content.decode()
    except UnicodeDecodeError:
        return content.decode("latin-1")  # the default of requests and aiohttp


class Authenticator:
    """Tries the authentication providers in order until a provider recognizes the credentials.

    `providers` maps a description of a kind of credentials to the provider that checks them. The
    descriptions appear in error messages.
    """

    def __init__(
        self, providers: Mapping[str, Provider], limits: AuthenticationLimits, clock: Clock
    ) -> None:
        self._providers = providers
        self._stored = next(
            (one for one in providers.values() if isinstance(one, StoredUsersProvider)), None
        )
        self._limits = limits
        self._cache = TTLCache[Credentials, Identity](
            limits.cached, limits.cache_s, clock.monotonic_s
        )
        self._checks: dict[Credentials, asyncio.Task[Identity]] = {}
        self._wrong = WrongPasswords(providers.values(), limits, clock)
        self._pending: Counter[str] = Counter()
        self._logged = TTLCache[str, None](len(providers), LOG_INTERVAL_S, clock.monotonic_s)

    async def identify(self, credentials: Credentials, peer: str = "") -> Identity:
        """Return the identity that the credentials belong to.

        Raises Unauthorized for invalid credentials, or ConnectionFailed if a provider is
        unavailable.
        """
        if credentials == Credentials():
            raise self._unknown(credentials)
        if cached := self._cache.get(credentials):
            if await self._is_current(cached):
                return cached
            self._cache.pop(credentials, None)
        check = self._checks.get(credentials)
        if check is None:
            key = self._wrong.key(credentials)
            if (reason := self._wrong.reason(key, peer)) is not None:
                raise Unauthorized(reason)
            check = self._checks[credentials] = asyncio.create_task(
                self._check(credentials, peer, key), name="authentication"
            )
        try:
            return await shielded(check)  # others may wait for the same check
        finally:
            del check  # the traceback of its error has this frame

    def stop(self) -> None:
        for check in self._checks.values():
            check.cancel()

    async def _is_current(self, identity: Identity) -> bool:
        try:
            return self._stored is None or await self._stored.is_current(identity)
        except MagnetarError:  # the provider will report it
            return False

    async def _check(self, credentials: Credentials, peer: str, password_key: str) -> Identity:
        try:
            for name in self._providers:
                if identity := await self._identify_with(name, credentials, peer):
                    self._cache[credentials] = identity
                    self._wrong.forget(password_key)
                    return identity
            raise self._unknown(credentials)
        except Unauthorized as error:
            if password_key:
                await self._wrong.add(password_key, peer, credentials.username, str(error))
            raise
        finally:
            del self._checks[credentials]

    async def _identify_with(
        self, name: str, credentials: Credentials, peer: str
    ) -> Identity | None:
        limits, provider = self._limits, self._providers[name]
        if not provider.accepts(credentials):
            return None
        if self._pending[name] >= limits.pending and not isinstance(provider, PasswordProvider):
            raise self._failed(
                name, f"{limits.pending:,} checks are in progress (setting authentication.pending)"
            )
        self._pending[name] += 1
        try:
            async with asyncio.timeout(limits.timeout_s):
                if isinstance(provider, PasswordProvider):
                    identity = await provider.identify(credentials, peer)
                else:
                    identity = await provider.identify(credentials)
            if identity is not None and not (isinstance(identity, Identity) and identity.role):
                raise TypeError("a provider must return None, or an Identity with a role")
            return identity
        except Unauthorized:
            raise
        except TimeoutError:
            raise self._failed(
                name,
                f"no response within {limits.timeout_s:g} s (setting authentication.timeout_s)",
            ) from None
        except Exception as error:
            raise self._failed(name, "see the broker's log", error) from error
        finally:
            self._pending[name] -= 1

    def _failed(self, name: str, reason: str, cause: Exception | None = None) -> ConnectionFailed:
        """Log a provider's failure, and return the error for the client.

        The error omits `cause`, so that an unauthenticated client learns no internal details.
        """
        if name not in self._logged:
            self._logged[name] = None
            _log.error(
                "cannot check %s: %s",
                name,
                cause or reason,
                exc_info=None if isinstance(cause, MagnetarError) else cause,
            )
        return ConnectionFailed(f"cannot check {name} now: {reason}; try again")

    def _unknown(self, credentials: Credentials) -> Unauthorized:
        accepted = ", ".join(self._providers)
        if credentials.password and any(
            provider.accepts(credentials) for provider in self._providers.values()
        ):
            return Unauthorized(WRONG_PASSWORD)
        if credentials.password or credentials.token:
            return Unauthorized(f"these credentials are unknown; this cluster accepts {accepted}")
        return Unauthorized(
            f"{NO_CREDENTIALS}; this cluster accepts {accepted}: give the client"
            " authentication=..., or set a variable such as MAGNETAR_TOKEN or MAGNETAR_TOKEN_FILE;"
            " without the SDK, send the header `Authorization: Bearer TOKEN`"
        )
