"""The ways to authenticate. Each implements `magnetar.identity.Provider`."""

from typing import Final, Protocol, runtime_checkable

WRONG_PASSWORD: Final = "the user name or the password is wrong"
"""The same for both, so that it does not reveal which users exist."""


@runtime_checkable
class Versioned(Protocol):
    """A provider that can tell when a password that it refused may have become right."""

    def version(self) -> object:
        """Return a value whose `repr` changes with the passwords. Must be quick."""
