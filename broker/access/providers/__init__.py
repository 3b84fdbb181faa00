"""The ways to authenticate. Each implements `magnetar.identity.Provider`."""

from typing import Final

WRONG_PASSWORD: Final = "the user name or the password is wrong"
"""The same for both, so that it does not reveal which users exist."""
