"""Checks passwords against the file that `magnetar users` maintains, reloading it on change."""

import hmac
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import override

from broker.access.fair_checks import FairChecks
from broker.access.providers import WRONG_PASSWORD, PasswordProvider
from broker.settings import AuthenticationLimits
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import Credentials, Identity
from magnetar.runtime.small_files import ReloadedFile
from tenants.users_file import hash_of, matches, normalized, read_users


class UsersFileProvider(PasswordProvider):
    """Checks passwords against a users file. The user name is the role.

    The right password is hashed once per line of the file, so rechecking a connection is cheap.
    """

    def __init__(self, path: str, limits: AuthenticationLimits) -> None:
        self._path = Path(path)
        self._users = ReloadedFile(self._path, read_users)
        self._read = self._users.read()
        self._verified: dict[str, bytes] = {}
        """For each hash in the file, a digest of the password that has matched it."""
        self._checks = FairChecks(limits.pending, limits.hashing_threads)

    def accepts(self, credentials: Credentials) -> bool:
        return bool(credentials.password)

    def has(self, name: str) -> bool:
        """Return whether the file lists a user, or did so when it was last readable."""
        with suppress(InvalidArgument):
            return normalized(name) in self._users.read()
        return normalized(name) in self._read

    def version(self) -> object:
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino

    @override
    async def identify(self, credentials: Credentials, peer: str = "") -> Identity | None:
        with self._checks.admitted("", peer, credentials.username) as source:
            return await self._checks.run("", partial(self._check, credentials), source)

    def _check(self, credentials: Credentials) -> Identity | None:
        name = normalized(credentials.username)
        if (users := self._users.read()) is not self._read:
            known = self._verified.copy()  # another thread may add to it
            self._read, self._verified = users, {x: known[x] for x in users.values() if x in known}
        hashed = users.get(name)
        if hashed is None:
            hash_of(credentials.password)  # so that the time does not reveal which users exist
            return None
        digest = hmac.digest(hashed.encode(), credentials.password.encode(), "sha256")
        if not hmac.compare_digest(self._verified.get(hashed, b""), digest):
            if not matches(hashed, credentials.password):
                raise Unauthorized(WRONG_PASSWORD)
            self._verified[hashed] = digest
        return Identity(name)
