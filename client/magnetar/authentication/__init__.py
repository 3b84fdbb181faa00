"""Client credentials. The classes have the same names and arguments as in pulsar-client.

The client reads its credentials at the start of every call or stream, and periodically while
streams are open. Credentials never appear in a `repr` or an error message.

- `token`: a bearer token.
- `oauth2`: tokens from an OAuth 2.0 identity provider.
- `basic`: a user name and a password.
- `certificate`: a TLS client certificate.
- `parameters`: parses the parameter strings of Pulsar's clients.
"""

import os
from pathlib import Path
from typing import Final, Protocol

from magnetar.authentication.basic import AuthenticationBasic
from magnetar.authentication.certificate import AuthenticationTLS
from magnetar.authentication.token import AuthenticationToken
from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of

__all__ = ["AuthenticationBasic", "AuthenticationTLS", "AuthenticationToken"]

TOKEN_FILE_VARIABLE: Final = "MAGNETAR_TOKEN_FILE"
TOKEN_VARIABLE: Final = "MAGNETAR_TOKEN"
OAUTH2_FILE_VARIABLE: Final = "MAGNETAR_OAUTH2_FILE"
USERNAME_VARIABLE: Final = "MAGNETAR_USERNAME"
PASSWORD_FILE_VARIABLE: Final = "MAGNETAR_PASSWORD_FILE"
PASSWORD_VARIABLE: Final = "MAGNETAR_PASSWORD"
VARIABLES: Final = (TOKEN_FILE_VARIABLE, TOKEN_VARIABLE, OAUTH2_FILE_VARIABLE, USERNAME_VARIABLE)
"""The environment variables that select an authentication method, in order of precedence."""
CERTIFICATE_VARIABLE: Final = "MAGNETAR_TLS_CERTIFICATE"
KEY_VARIABLE: Final = "MAGNETAR_TLS_KEY"


class Authentication(Protocol):
    """The interface of the `authentication` argument of `Client`."""

    async def header(self) -> str:
        """Return the `authorization` header for a new call.

        Returns:
            The header's value, or an empty string to send no header.
        """


def from_environment() -> Authentication | None:
    """Create a client's default credentials from environment variables.

    A client uses these credentials if it has no `authentication` argument. The first of these
    variables that is set selects the method: `MAGNETAR_TOKEN_FILE`, `MAGNETAR_TOKEN`,
    `MAGNETAR_OAUTH2_FILE`, or `MAGNETAR_USERNAME` with `MAGNETAR_PASSWORD_FILE` or
    `MAGNETAR_PASSWORD`.

    Returns:
        The credentials, or None if none of the variables is set.

    Raises:
        InvalidArgument: A value is invalid, the OAuth2 or password file cannot be read, or a user
            name has no password.
    """
    if file := os.environ.get(TOKEN_FILE_VARIABLE):
        return AuthenticationToken(Path(file))
    if text := os.environ.get(TOKEN_VARIABLE):
        return AuthenticationToken(text)
    if file := os.environ.get(OAUTH2_FILE_VARIABLE):
        from magnetar.authentication.oauth2 import AuthenticationOauth2  # loads urllib

        return AuthenticationOauth2(text_of(Path(file)))
    if username := os.environ.get(USERNAME_VARIABLE):
        return AuthenticationBasic(username, _password(username))
    return None


def certificate_files(
    authentication: Authentication | None, certificate: str | None, key: str | None
) -> tuple[str | None, str | None]:
    """Choose the files of the client's TLS certificate and private key.

    Args:
        authentication: The client's credentials. If they are an `AuthenticationTLS`, its files
            override the other two arguments.
        certificate: The path of the certificate file, or None.
        key: The path of the private key file, or None.

    Returns:
        The paths of the certificate and the key, each of which may be None. If the arguments give
        neither path, the paths come from `MAGNETAR_TLS_CERTIFICATE` and `MAGNETAR_TLS_KEY`.
    """
    if isinstance(authentication, AuthenticationTLS):
        return authentication.certificate_path, authentication.private_key_path
    if certificate or key:
        return certificate, key
    return os.environ.get(CERTIFICATE_VARIABLE), os.environ.get(KEY_VARIABLE)


def _password(username: str) -> str:
    if file := os.environ.get(PASSWORD_FILE_VARIABLE):
        return text_of(Path(file)).rstrip("\r\n")
    if password := os.environ.get(PASSWORD_VARIABLE):
        return password
    raise InvalidArgument(
        f"the user {username!r} needs a password; set {PASSWORD_VARIABLE} or"
        f" {PASSWORD_FILE_VARIABLE}, or use `magnetar --password-file FILE COMMAND`"
    )
