"""A user name and a password, sent as in HTTP (RFC 7617)."""

from __future__ import annotations

from base64 import b64encode

from magnetar.authentication.parameters import fields_of
from magnetar.errors import InvalidArgument


class AuthenticationBasic:
    """Authenticates with a user name and password. Use it with `magnetar+tls://`.

    Args:
        username: A user in the brokers' users file or LDAP directory. It must not contain a colon.
        password: The user's password.
        method: Must be `basic`, also for LDAP.
        auth_params_string: A JSON object with the other three arguments, which it replaces.

    Raises:
        InvalidArgument: The user name or password is missing, or an argument is invalid.
    """

    def __init__(
        self,
        username: str | None = None,
        password: str | None = None,
        method: str = "basic",
        auth_params_string: str | None = None,
    ) -> None:
        if auth_params_string is not None:
            fields = fields_of(auth_params_string, "auth_params_string")
            username, password = fields.get("username"), fields.get("password")
            method = fields.get("method", "basic")
        if not (isinstance(username, str) and isinstance(password, str) and username and password):
            raise InvalidArgument("username and password must be strings that are not empty")
        if ":" in username:
            raise InvalidArgument("a user name cannot contain a colon")
        if method.lower() != "basic":
            raise InvalidArgument(f"the only method is 'basic', also for LDAP; not {method!r}")
        self._header = basic_header(username, password)

    async def header(self) -> str:
        """Return the `authorization` header for a call."""
        return self._header


def basic_header(username: str, password: str) -> str:
    return "Basic " + b64encode(f"{username}:{password}".encode()).decode()
