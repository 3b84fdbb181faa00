"""Checks the signatures of access keys, with which RocketMQ's clients log in."""

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from cachetools import TTLCache

from broker.access.authenticator import LOG_INTERVAL_S
from broker.access.fair_checks import FairChecks, tenant_of
from broker.access.stored_identity import StoredIdentity
from broker.access.wrong_passwords import WrongPasswords
from broker.api.requests import Principal
from broker.settings import AuthenticationLimits
from magnetar.abridge import quoted
from magnetar.errors import ConnectionFailed, MagnetarError, NotSupported, Unauthorized
from magnetar.runtime.clock import Clock
from tenants.secret_cipher import SecretCipher
from tenants.user_cache import UserCache

WRONG_SIGNATURE: Final = (
    "the access key or the secret key is wrong; a tenant's key also needs a namespace of the tenant"
)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Signed:
    """A date and time, with its HMAC-SHA1 in hexadecimal. The client names `tenant`, unverified."""

    access_key: str = field(repr=False)
    date_time: str
    signature: str = field(repr=False)
    tenant: str


class Signatures:
    """Finds the stored user whose access key made a signature."""

    def __init__(
        self, users: UserCache, cipher: SecretCipher, limits: AuthenticationLimits, clock: Clock
    ) -> None:
        self._users = users
        self._cipher = cipher
        self._clock = clock
        self._max_skew_s = limits.max_signature_skew_s
        self._checks = FairChecks(limits.pending, limits.hashing_threads)
        self._wrong = WrongPasswords((), limits, clock)
        self._accepted = TTLCache[str, None](limits.cached, limits.cache_s, clock.monotonic_s)
        self._logged = TTLCache[str, None](1, LOG_INTERVAL_S, clock.monotonic_s)

    async def principal(
        self, peer: str, signed: Signed, as_token: Callable[[], Awaitable[Principal]]
    ) -> Principal:
        """Return the key's user, or else the result of `as_token`, because the key may be a token.

        Raises Unauthorized or ConnectionFailed. A check costs next to nothing, so guessing is
        limited by counting a failure as pending during its delay. A connection that has just
        proved the key is exempt, so that other clients at its address cannot interrupt it.
        """
        connection = ascii((peer, signed.tenant, signed.access_key))
        try:
            tenant = await tenant_of(self._users, signed.tenant)
        except MagnetarError as error:
            raise self._failed(error) from error
        is_known = connection in self._accepted
        with nullcontext() if is_known else self._checks.admitted(tenant, peer, signed.access_key):
            if found := await self._identify(signed):
                self._check_time(signed.date_time)
                self._accepted[connection] = None
                return Principal(peer, found.role, groups=found.groups, identity=found)
            if not (principal := await as_token()).problem:
                return principal
            delay = asyncio.create_task(self._wrong.count_failure(signed.access_key), name="delay")
            try:
                await asyncio.wait([delay])
            finally:  # otherwise a client could cancel its call to skip the delay
                await delay
            raise Unauthorized(WRONG_SIGNATURE)

    async def _identify(self, signed: Signed) -> StoredIdentity | None:
        text, given = signed.date_time.encode(), signed.signature.lower().encode()
        try:
            for tenant in ("", signed.tenant):
                if found := await self._users.access_key(tenant, signed.access_key):
                    right = hmac.digest(self._cipher.decrypt(*found), text, "sha1")
                    if hmac.compare_digest(right.hex().encode(), given):
                        return StoredIdentity.of(*found)
        except MagnetarError as error:
            raise self._failed(error) from error
        return None

    def _check_time(self, date_time: str) -> None:
        try:
            signed = datetime.fromisoformat(date_time)
            signed_s = (signed if signed.tzinfo else signed.replace(tzinfo=UTC)).timestamp()
        except ValueError:
            raise Unauthorized(
                f"invalid signed time {quoted(date_time)}; use the form 20260131T235959Z"
            ) from None
        if (skew_s := abs(signed_s - self._clock.wall_ms() / 1000)) > self._max_skew_s:
            raise Unauthorized(
                f"the signed time {quoted(date_time)} differs from UTC by {skew_s:,.0f} s, and"
                f" {self._max_skew_s:,} s are allowed (setting authentication.max_signature_skew_s)"
                "; correct the client's clock or time zone"
            )

    def _failed(self, error: MagnetarError) -> ConnectionFailed:
        if "" not in self._logged:
            self._logged[""] = None
            _log.error("cannot check access keys: %s", error)
        hint = "check the broker's --secrets-key, and " if isinstance(error, NotSupported) else ""
        return ConnectionFailed(f"cannot check the access key now; {hint}see the broker's log")
