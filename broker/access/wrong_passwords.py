"""Caches rejected passwords, so that a repeated attempt needs no hashing and no LDAP bind.

An entry rejects only one pair of user name and password. An attacker's wrong guesses therefore
never block the user's correct password.
"""

import hashlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from cachetools import TTLCache

from broker.access.providers import Versioned
from broker.settings import AuthenticationLimits
from magnetar.identity import Credentials, Provider
from magnetar.runtime.clock import Clock

MAX_CHECKS: Final = 2
"""The number of client connections that may try a password before the cache rejects it for all.

The value is above 1 because a provider also rejects the correct password while an account is
locked. After the account is unlocked, the client gets another try on a new connection.
"""
PROMPT_REFUSALS: Final = 5
DELAY_S: Final = 1.0
"""The delay before a wrong password is rejected, which slows down password guessing.

It applies only to a user who has had `PROMPT_REFUSALS` failed logins in the last
`AuthenticationLimits.refused_s` seconds.
"""
MAX_REASON_CHARACTERS: Final = 1_000


class _WrongPassword(NamedTuple):
    reason: str
    peers: tuple[str, ...]
    """The client connections on which a provider has rejected this password."""


class WrongPasswords:
    """Caches the digests of rejected passwords.

    The cache holds at most `limits.cached` digests, and keeps each for `limits.refused_s` seconds.
    """

    def __init__(
        self, providers: Iterable[Provider], limits: AuthenticationLimits, clock: Clock
    ) -> None:
        self._versioned = [one for one in providers if isinstance(one, Versioned)]
        self._clock = clock
        self._refusals = TTLCache[str, _WrongPassword](
            limits.cached, limits.refused_s, clock.monotonic_s
        )
        self._failures = TTLCache[str, None](limits.cached, limits.refused_s, clock.monotonic_s)

    def key(self, credentials: Credentials) -> str:
        """Return the cache key for a user name and password, or "" for other kinds of credentials.

        The key changes whenever the stored passwords change. Get the key before a provider checks
        the password. Otherwise a rejection that was based on the old passwords could be cached
        under the new key.
        """
        if not credentials.password:
            return ""
        versions = [one.version() for one in self._versioned]
        return _digest(credentials.username, credentials.password, credentials.tenant, versions)

    def reason(self, key: str, peer: str) -> str | None:
        """Return the cached reason for rejecting a password, or None if a provider must check the
        password.
        """
        last = self._refusals.get(key)
        if last is None:
            return None
        return last.reason if peer in last.peers or len(last.peers) >= MAX_CHECKS else None

    def forget(self, key: str) -> None:
        self._refusals.pop(key, None)

    async def add(self, key: str, peer: str, username: str, reason: str) -> None:
        """Cache a rejected password. Then sleep if the user has had too many recent failures."""
        peers = last.peers if (last := self._refusals.get(key)) else ()
        self._refusals[key] = _WrongPassword(reason[:MAX_REASON_CHARACTERS], (*peers, peer))
        await self.count_failure(username)

    async def count_failure(self, username: str) -> None:
        """Count a failed login. Then sleep if the user has had too many recent failures."""
        for number in range(PROMPT_REFUSALS):
            if (failure := _digest(username, number)) not in self._failures:
                self._failures[failure] = None
                return
        await self._clock.sleep(DELAY_S)


def _digest(*parts: object) -> str:
    return hashlib.sha256(ascii(parts).encode()).hexdigest()
