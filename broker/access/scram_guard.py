"""Hides from SCRAM logins which users exist, and slows down the guessing of passwords."""

import hashlib
import hmac
import unicodedata
from typing import Final

from broker.access.wrong_passwords import WrongPasswords
from broker.settings import AuthenticationLimits
from magnetar.runtime.clock import Clock
from metadata.cluster import ClusterKeys
from metadata.users import Verifier
from tenants.passwords import HASH_NAMES, ITERATIONS, SALT_BYTES

_PURPOSE: Final = "magnetar-scram-salt"


class ScramGuard:
    """What the SCRAM logins of a broker share. Login names are those of `UserCache.find`."""

    def __init__(self, keys: ClusterKeys, limits: AuthenticationLimits, clock: Clock) -> None:
        self._keys = keys
        self._wrong = WrongPasswords((), limits, clock)

    def invented(self, mechanism: str, login_name: str, tenant: str) -> Verifier:
        """Return a verifier that no password matches, for a user that has none.

        Like a real salt, its salt is the same at every broker and for every spelling of the name.
        """
        named, name = _split(login_name)
        subject = ascii((_PURPOSE, mechanism, named or tenant, name)).encode()
        salt = hmac.digest(self._keys.current, subject, "sha256")[:SALT_BYTES]
        no_key = bytes(hashlib.new(HASH_NAMES[mechanism]).digest_size)
        return Verifier(mechanism, ITERATIONS, salt, no_key, no_key)

    async def failed(self, login_name: str) -> None:
        """Count a wrong proof, and sleep if the name has had too many recently."""
        await self._wrong.count_failure(_split(login_name)[1])


def _split(login_name: str) -> tuple[str, str]:
    tenant, _, name = login_name.rpartition("/")
    return tenant, unicodedata.normalize("NFC", name)
