"""A bearer token that the application has."""

from __future__ import annotations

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
    """Authenticates with a bearer token.

    Args:
        token: The token itself, a function that returns it, or a file that contains it. A file is a
            `Path` or a string that begins with `file:`, and is read again when it changes. A
            function is called in the event loop, so it must not block.

    Raises:
        InvalidArgument: The token is empty, malformed or of another type.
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
            self._get = lambda: _checked(function(), "what the function returned for a token")
        else:
            raise InvalidArgument(
                f"a token is a text, a function or a Path, not {type(token).__name__}"
            )

    def token(self) -> str:
        """Return the current token.

        Raises:
            InvalidArgument: The file or function does not provide a valid token.
        """
        return self._get()

    async def header(self) -> str:
        """Return the `authorization` header with the current token."""
        return f"Bearer {self._get()}"


def _checked(text: object, where: str) -> str:
    found = text.strip() if isinstance(text, str) else ""
    if not _TOKEN.fullmatch(found):
        raise InvalidArgument(
            f"{where} is empty or no token; `magnetar token create` prints one: one line of"
            " letters, digits and dots"
        )
    return found
