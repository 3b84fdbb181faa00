"""Changes connection settings that `Client` does not offer, or offers only at its creation."""

from magnetar import Client


def change_connection_settings(client: Client, **changes: object) -> None:
    """Change the frozen settings in place, because all parts of the connections share them."""
    for name, value in changes.items():
        object.__setattr__(client._connections.settings, name, value)
