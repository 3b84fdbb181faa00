"""Verifies OpenID Connect tokens with the keys that the issuer publishes (JWKS)."""

import asyncio
import logging
import math
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

import jwt

from broker.settings import AuthenticationLimits, OidcSettings
from magnetar.authentication import AuthenticationToken
from magnetar.concurrency.real_threads import in_thread
from magnetar.concurrency.shielded import shield
from magnetar.errors import ConnectionFailed, InvalidArgument, MagnetarError
from magnetar.identity import Credentials, Identity
from magnetar.runtime.clock import Clock
from magnetar.runtime.openid import Throttle, discover, fetch, secure_url
from magnetar.tokens import Key, Verifier, WrongKey
from serverlib.runtime.tls import TlsSettings, client_context

PAUSE_S: Final = 1.0
"""The minimum time between two downloads of the issuer's keys.

Without this limit, every token with an unknown key would trigger a download.
"""
MAX_KEYS: Final = 32

_log = logging.getLogger(__name__)


class OidcProvider:
    """Verifies the OpenID Connect tokens of one issuer.

    The issuer's keys are downloaded again when they are stale, or when no key matches a token. If a
    download fails, the previous keys stay in use.
    """

    def __init__(
        self, issuer: str, settings: OidcSettings, limits: AuthenticationLimits, clock: Clock
    ) -> None:
        if not settings.audience:
            raise InvalidArgument(
                "--oidc-issuer needs --oidc-audience; otherwise tokens that were issued for any"
                " other service would be accepted"
            )
        if settings.jwks_url and len(settings.issuers) > 1:
            raise InvalidArgument("--oidc-jwks-url requires a single --oidc-issuer")
        if settings.token_file and len(settings.issuers) > 1:
            raise InvalidArgument(
                "--oidc-token-file requires a single --oidc-issuer, because the token would be"
                " sent to every issuer"
            )
        self._settings = settings
        self._credentials()
        self._throttle = Throttle(clock)
        self._jwks_url = settings.jwks_url and secure_url(settings.jwks_url, "--oidc-jwks-url")
        self._issuer = issuer if self._jwks_url else secure_url(issuer, "--oidc-issuer")
        self._verifier = Verifier(
            settings.audience, "", settings.role_claim, settings.groups_claim, must_expire=True
        )
        self._limits = limits
        self._clock = clock
        self._keys: list[Key] = []
        self._began_s = -math.inf
        self._download: asyncio.Future[None] | None = None

    def accepts(self, credentials: Credentials) -> bool:
        """Return whether the token claims to come from this provider's issuer.

        The signature is not checked until `identify` is called.
        """
        try:
            claims = jwt.decode(credentials.token, options={"verify_signature": False})
        except jwt.InvalidTokenError:
            return False
        return str(claims.get("iss")).rstrip("/") == self._issuer.rstrip("/")

    async def identify(self, credentials: Credentials) -> Identity:
        if self._keys and self._clock.monotonic_s() >= self._began_s + self._limits.jwks_refresh_s:
            try:
                async with asyncio.timeout(self._limits.timeout_s / 2):
                    await self._refresh()
            except (TimeoutError, MagnetarError) as error:
                _log.warning("keeping the last keys of %s: %r", self._issuer, error)
        with suppress(WrongKey):
            return self._verifier.identity(credentials.token, self._keys)
        await self._refresh()
        return self._verifier.identity(credentials.token, self._keys)

    async def _refresh(self) -> None:
        """Download the keys. Concurrent callers share one download."""
        last = self._download
        if last is None or last.done():
            await self._clock.sleep(max(self._began_s + PAUSE_S - self._clock.monotonic_s(), 0))
            if self._download is last:
                self._began_s = self._clock.monotonic_s()
                self._download = in_thread(self._fetch, "jwks")
        assert self._download is not None
        await shield(self._download)

    def _credentials(self) -> tuple[str, ssl.SSLContext | None]:
        """Return the `Authorization` header and the TLS context for downloading the issuer's keys.

        The token file and the CA file are read on every call, because Kubernetes rotates them.
        """
        file, trust_certs = self._settings.token_file, self._settings.trust_certs
        return (
            file and f"Bearer {AuthenticationToken(Path(file)).token()}",
            client_context(TlsSettings(trust_certs=trust_certs)) if trust_certs else None,
        )

    def _fetch(self) -> None:
        timeout_s, credentials = self._limits.timeout_s, self._credentials()
        with self._throttle.requests():
            url = self._jwks_url or secure_url(
                discover(self._issuer, timeout_s, *credentials).get("jwks_uri"),
                f"the jwks_uri of {self._issuer}",
            )
            listed = fetch(url, timeout_s, None, *credentials).get("keys")
        keys = [*filter(None, map(Key.from_jwk, listed))] if isinstance(listed, list) else []
        if not 1 <= len(keys) <= MAX_KEYS:
            raise ConnectionFailed(
                f"{url} has {len(keys)} usable public signing keys; expected 1 to {MAX_KEYS}"
            )
        self._keys = keys
