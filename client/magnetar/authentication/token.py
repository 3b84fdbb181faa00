"""Authentication with a bearer token."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from magnetar.authentication.parameters import path_of
from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import ReloadedFile, text_of

_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/=-]+")


class AuthenticationToken:
    """Authenticates with a bearer token, such as one from `magnetar token create`.

    Args:
        token: The token itself, the file that contains it, or a function that returns it. Give a
            file as a `Path`, or as a string that starts with `file:`. The file is read again
            whenever it changes. A function is called in the event loop, so it must not block.

    Raises:
        InvalidArgument: `token` has another type, or is a string that is not a valid token.
    """

    def __init__(self, token: str | Callable[[], str] | os.PathLike[str]) -> None:
        if isinstance(token, str) and token.startswith("file:"):
            token = path_of(token)
        self._get: Callable[[], str]
        self._fixed = isinstance(token, str)
        if isinstance(token, str):
            text = _checked(token.removeprefix("token:"), "the token")
            self._get = lambda: text
        elif isinstance(token, os.PathLike):
            self._get = ReloadedFile(
                Path(token), lambda path: _checked(text_of(path), str(path))
            ).read
        elif callable(token):
            function = token
            self._get = lambda: _checked(function(), "the result of the token function")
        else:
            raise InvalidArgument(
                f"the token must be a string, a function or a Path, not {type(token).__name__}"
            )

    def token(self) -> str:
        """Return the current token.

        Returns:
            The token, without surrounding white space.

        Raises:
            InvalidArgument: The file cannot be read, or the token is empty or malformed.
        """
        return self._get()

    async def header(self) -> str:
        """Return the `authorization` header for a new call.

        Returns:
            `Bearer`, followed by the current token.

        Raises:
            InvalidArgument: The file cannot be read, or the token is empty or malformed.
        """
        return f"Bearer {self._get()}"


def _checked(text: object, where: str) -> str:
    found = text.strip() if isinstance(text, str) else ""
    if not _TOKEN.fullmatch(found):
        raise InvalidArgument(
            f"{where} is empty or malformed; expected one line of letters, digits and dots, as"
            " printed by `magnetar token create`"
        )
    return found
