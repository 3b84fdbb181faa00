"""Authentication providers. Each implements `magnetar.identity.Provider`.

- `token_keys`: tokens signed with the cluster's own keys
- `oidc`: tokens of an OpenID Connect provider
- `certificates`: TLS client certificates
- `users_file`: passwords in a file
- `ldap`: passwords in an LDAP directory
- `plugins`: providers from other installed packages
"""

from typing import Final, Protocol, runtime_checkable

WRONG_PASSWORD: Final = "the user name or the password is wrong"
"""One text for a wrong name and a wrong password, so that it does not reveal which users exist."""


@runtime_checkable
class Versioned(Protocol):
    """A provider that reports when its passwords change, which invalidates cached rejections."""

    def version(self) -> object:
        """Return a value whose `repr` changes with the passwords. Must be quick."""
