"""Authentication providers. Each implements `magnetar.identity.Provider`.

- `token_keys`: tokens signed with the cluster's own keys
- `oidc`: tokens of an OpenID Connect provider
- `certificates`: TLS client certificates
- `stored_users`: passwords of the users in the cluster's metadata
- `users_file`: passwords in a file
- `ldap`: passwords in an LDAP directory
- `plugins`: providers from other installed packages, also for authorization
"""

from abc import ABC, abstractmethod
from typing import Final, Protocol, runtime_checkable

from magnetar.identity import Credentials, Identity

WRONG_PASSWORD: Final = "the user name or the password is wrong"
"""The error text for both an unknown user name and a wrong password.

Using the same text hides which users exist.
"""


class PasswordProvider(ABC):
    """A provider that limits its pending checks itself, and divides them between clients."""

    @abstractmethod
    async def identify(self, credentials: Credentials, peer: str = "") -> Identity | None:
        """Like `Provider.identify`. `peer` names the client's connection."""


@runtime_checkable
class Versioned(Protocol):
    """An authentication provider that can tell whether its stored passwords have changed.

    After a change, the broker ignores its cache of rejected passwords.
    """

    def version(self) -> object:
        """Return a value whose `repr` changes whenever the stored passwords change.

        This method must be quick.
        """
