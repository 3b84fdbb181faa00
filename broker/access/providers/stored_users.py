"""Checks passwords against the users that are stored in the cluster."""

import hmac
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import override

from broker.access.fair_checks import FairChecks, tenant_of
from broker.access.providers import PasswordProvider
from broker.access.stored_identity import StoredIdentity
from broker.settings import AuthenticationLimits
from magnetar.identity import Credentials, Identity
from magnetar.topic import DEFAULT_TENANT
from metadata.users import Password, UserRecord, Verifier
from tenants.imported_hashes import matcher_of
from tenants.passwords import HASH_NAMES, ITERATIONS, SALT_BYTES, derive_verifier
from tenants.user_cache import UserCache


class StoredUsersProvider(PasswordProvider):
    """Checks passwords against stored users, except for the names that `is_in_file` accepts.

    A wrong password is passed on to the next provider. So a tenant's user cannot lock out an LDAP
    user of the same name, and a wrong password takes as long as an unknown name.
    """

    def __init__(
        self, users: UserCache, limits: AuthenticationLimits, is_in_file: Callable[[str], bool]
    ) -> None:
        self._users = users
        self._is_in_file = is_in_file
        self._checks = FairChecks(limits.pending, limits.hashing_threads)

    def accepts(self, credentials: Credentials) -> bool:
        return bool(credentials.password) and not self._is_in_file(credentials.username)

    def version(self) -> object:
        return self._users.version

    @override
    async def identify(self, credentials: Credentials, peer: str = "") -> Identity | None:
        tenant = credentials.tenant or DEFAULT_TENANT
        named = credentials.username.rpartition("/")[0] or tenant
        share = await tenant_of(self._users, named)
        with self._checks.admitted(share, peer, credentials.username) as source:
            users = await self._users.find(credentials.username, tenant)
            # Only a connection that has a tenant can mean its user as well as the cluster's.
            candidates: Sequence[UserRecord | None] = users if credentials.tenant else users[:1]
            for user in candidates or [None]:
                check = partial(_matching, user.passwords if user else (), credentials.password)
                secret = await self._checks.run(share, check, source)
                if user and secret:
                    return await StoredIdentity.proved(self._users, user, secret)
        return None

    async def is_current(self, identity: Identity) -> bool:
        """Return False for a stored user's identity that is out of date. Hashes nothing."""
        return not isinstance(identity, StoredIdentity) or await identity.is_current(self._users)


def _matching(passwords: tuple[Password, ...], given: str) -> Verifier | str | None:
    """Return the verifier or imported hash that matches. A failure hashes once per mechanism."""
    derive = cache(partial(derive_verifier, password=given))  # a rotation shares its salts
    missing = []
    for mechanism in HASH_NAMES:
        verifiers = [found for one in passwords if (found := one.verifier(mechanism))]
        if not verifiers:
            missing.append(mechanism)
        for one in verifiers:
            derived = derive(mechanism, one.iterations, one.salt)
            if hmac.compare_digest(derived.stored_key, one.stored_key):
                return one
    for password in passwords:
        if password.imported_hash and matcher_of(password.imported_hash)(given):
            return password.imported_hash
    for mechanism in missing:
        derive(mechanism, ITERATIONS, bytes(SALT_BYTES))
    return None
