"""Authentication with a user name and a password, as in HTTP Basic (RFC 7617)."""

from base64 import b64encode

from magnetar.authentication.parameters import fields_of
from magnetar.errors import InvalidArgument


class AuthenticationBasic:
    """Authenticates as a stored user, or a user in the brokers' password file or LDAP directory.

    Use it with a `magnetar+tls://` URL, because only TLS encrypts the password.

    Args:
        username: The user name, which must not contain a colon. A tenant's user is `TENANT/NAME`.
        password: The password.
        method: Must be `"basic"`, even for an LDAP user. This argument exists for compatibility
            with pulsar-client.
        auth_params_string: A JSON object with the keys `username`, `password` and optionally
            `method`. If it is given, the other arguments are ignored.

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
            raise InvalidArgument("username and password must be non-empty strings")
        if ":" in username:
            raise InvalidArgument("the user name must not contain a colon")
        if method.lower() != "basic":
            raise InvalidArgument(
                f"unsupported authentication method {method!r}; use 'basic', also for LDAP"
            )
        self._header = basic_header(username, password)

    async def header(self) -> str:
        """Return the `authorization` header for a new call.

        Returns:
            `Basic`, followed by the encoded user name and password.
        """
        return self._header


def basic_header(username: str, password: str) -> str:
    return "Basic " + b64encode(f"{username}:{password}".encode()).decode()
