"""Tokens signed with the cluster's own keys, which operators replace while brokers run."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from broker.settings import AccessSettings
from magnetar.errors import InvalidArgument
from magnetar.identity import Credentials, Identity
from magnetar.runtime.small_files import ReloadedFile
from magnetar.tokens import Key, Verifier, WrongKey

SUFFIXES: Final = (".key", ".pub", ".pem", ".der")


class TokenKeysProvider:
    """The key in a variable or a file, or all keys in a folder."""

    def __init__(self, settings: AccessSettings) -> None:
        where = settings.token_key
        self._read = partial(Key.read, algorithm=settings.token_algorithm)
        self._verifier = Verifier(settings.token_audience, settings.token_issuer)
        self._fixed = self._read(where) if where.startswith("env:") else None
        self._path = Path(where.removeprefix("file://"))
        self._files: dict[Path, ReloadedFile[Key]] = {}
        if problem := self._keys()[1]:
            raise problem

    def accepts(self, credentials: Credentials) -> bool:
        return credentials.token.count(".") == 2

    async def identify(self, credentials: Credentials) -> Identity:
        keys, problem = self._keys()
        try:
            return self._verifier.identity(credentials.token, keys)
        except WrongKey as error:
            raise problem or error from None  # an unreadable key may be the right one

    def _keys(self) -> tuple[list[Key], InvalidArgument | None]:
        """The keys that can be read now, and why another cannot."""
        if self._fixed is not None:
            return [self._fixed], None
        paths = [self._path]
        if self._path.is_dir():  # Kubernetes and editors leave hidden files in it
            paths = sorted(path for path in self._path.glob("[!.]*") if not path.is_dir())
        self._files = {
            path: self._files.get(path) or ReloadedFile(path, lambda one: self._read(str(one)))
            for path in paths}
        keys: list[Key] = []
        problem = None if paths else InvalidArgument(f"the folder {self._path} has no key")
        for path, file in self._files.items():
            try:
                # Any text is a valid secret, so a README in the folder must not count as one.
                if path != self._path and path.suffix.lower() not in SUFFIXES:
                    raise InvalidArgument(
                        f"{path} is not named like a key ({', '.join(SUFFIXES)}); rename or"
                        " remove it")
                keys.append(file.read())
            except InvalidArgument as error:
                problem = error
        return keys, problem
