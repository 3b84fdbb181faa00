"""Authentication providers. Each implements `magnetar.identity.Provider`.

- `token_keys`: tokens signed with the cluster's own keys
- `oidc`: tokens of an OpenID Connect provider
- `certificates`: TLS client certificates
- `stored_users`: passwords of the users in the cluster's metadata
- `users_file`: passwords in a file
- `ldap`: passwords in an LDAP directory
- `plugins`: providers from other installed packages, also for authorization
"""

from typing import Final, Protocol, runtime_checkable

WRONG_PASSWORD: Final = "the user name or the password is wrong"
"""The error text for both an unknown user name and a wrong password.

Using the same text hides which users exist.
"""


@runtime_checkable
class Versioned(Protocol):
    """An authentication provider that can tell whether its stored passwords have changed.

    After a change, the broker ignores its cache of rejected passwords.
    """

    def version(self) -> object:
        """Return a value whose `repr` changes whenever the stored passwords change.

        This method must be quick.
        """
