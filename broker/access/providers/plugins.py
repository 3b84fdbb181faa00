"""Loads authentication providers from other installed packages."""

from __future__ import annotations

from importlib.metadata import entry_points
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.identity import Provider

GROUP: Final = "magnetar.authentication"


def load_provider(name: str, argument: str) -> Provider:
    """Create the provider with this entry point name. Raises InvalidArgument on failure."""
    installed = entry_points(group=GROUP)
    if name not in installed.names:
        raise InvalidArgument(
            f"unknown authentication provider: no installed package has an entry point {name!r} in"
            f" the group {GROUP}; available: {', '.join(sorted(installed.names)) or 'none'}"
        )
    try:
        provider = installed[name].load()(argument)
    except Exception as error:
        raise InvalidArgument(
            f"cannot start the provider {name}: {type(error).__name__}: {error}"
        ) from error
    if not isinstance(provider, Provider):
        raise InvalidArgument(f"the provider {name} needs the methods `accepts` and `identify`")
    return provider
