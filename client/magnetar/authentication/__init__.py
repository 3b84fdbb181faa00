"""How a client proves who it is. The classes have the names and arguments of pulsar-client.

Credentials are asked for whenever a call or stream begins, and again while streams are open. They
never appear in a `repr` or an error.
"""

from __future__ import annotations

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
"""Each of these chooses a way to authenticate; the first that is set counts."""
CERTIFICATE_VARIABLE: Final = "MAGNETAR_TLS_CERTIFICATE"
KEY_VARIABLE: Final = "MAGNETAR_TLS_KEY"


class Authentication(Protocol):
    """What `Client(authentication=...)` takes."""

    async def header(self) -> str:
        """The `authorization` header of a call that begins now; empty for none."""


def from_environment() -> Authentication | None:
    """What a client uses if it is given no authentication. Raises InvalidArgument."""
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
    """The certificate and key that a client presents, alone or together with other credentials."""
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
        f"the user {username!r} needs a password: set {PASSWORD_VARIABLE} or"
        f" {PASSWORD_FILE_VARIABLE}, or use `magnetar --password-file FILE COMMAND`"
    )
