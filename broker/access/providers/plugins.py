"""Loads authentication and authorization providers from other installed packages."""

from importlib.metadata import entry_points

from magnetar.authorization import AuthorizationProvider
from magnetar.errors import InvalidArgument
from magnetar.identity import Provider


def load_provider(name: str, argument: str) -> Provider:
    """Create the provider with this entry point name. Raises InvalidArgument on failure."""
    if not isinstance(provider := _load("authentication", name, argument), Provider):
        raise InvalidArgument(f"the provider {name} needs the methods `accepts` and `identify`")
    return provider


def load_authorization_provider(name: str, argument: str) -> AuthorizationProvider:
    """Like `load_provider`, but for authorization."""
    if not isinstance(provider := _load("authorization", name, argument), AuthorizationProvider):
        raise InvalidArgument(f"the provider {name} needs the method `authorize`")
    return provider


def _load(kind: str, name: str, argument: str) -> object:
    installed = entry_points(group=(group := f"magnetar.{kind}"))
    if name not in installed.names:
        raise InvalidArgument(
            f"unknown {kind} provider: no installed package has an entry point {name!r} in the"
            f" group {group}; available: {', '.join(sorted(installed.names)) or 'none'}"
        )
    try:
        return installed[name].load()(argument)
    except Exception as error:
        raise InvalidArgument(
            f"cannot start the provider {name}: {type(error).__name__}: {error}"
        ) from error
