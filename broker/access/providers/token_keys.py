"""Tokens signed with the cluster's own keys, which operators replace while brokers run."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path
from typing import Final

from broker.settings import AccessSettings
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import Credentials, Identity
from magnetar.runtime.small_files import ReloadedFile
from magnetar.tokens import Key, Verifier, WrongKey

SUFFIXES: Final = (".key", ".pub", ".pem", ".der")
"""Any text is a valid secret, so a README in the folder must not count as one."""
_MISNAMED: Final = f"is not named like a key ({', '.join(SUFFIXES)}); rename or remove it"

_log = logging.getLogger(__name__)


class TokenKeysProvider:
    """The key in a variable or a file, or all keys in a folder."""

    def __init__(self, settings: AccessSettings) -> None:
        where = settings.token_key
        self._read = partial(Key.read, algorithm=settings.token_algorithm)
        self._verifier = Verifier(settings.token_audience, settings.token_issuer)
        self._fixed = self._read(where) if where.startswith("env:") else None
        self._path = Path(where.removeprefix("file://"))
        self._files: dict[Path, ReloadedFile[Key]] = {}
        self._misnamed: set[Path] = set()
        _, problem = self._keys()
        if self._misnamed:
            raise InvalidArgument(f"{min(self._misnamed)} {_MISNAMED}")
        if problem:
            raise problem

    def accepts(self, credentials: Credentials) -> bool:
        return credentials.token.count(".") == 2

    async def identify(self, credentials: Credentials) -> Identity:
        keys, problem = self._keys()
        if not self._files and not keys:  # removed on purpose, so this is no outage
            raise Unauthorized("the broker has no key for tokens; put one into its --token-key")
        try:
            return self._verifier.identity(credentials.token, keys)
        except WrongKey as error:
            raise problem or error from None  # an unreadable key may be the right one

    def _keys(self) -> tuple[list[Key], InvalidArgument | None]:
        """The keys that can be read now, and why another cannot."""
        if self._fixed is not None:
            return [self._fixed], None
        paths = self._key_files() if self._path.is_dir() else [self._path]
        self._files = {
            path: self._files.get(path) or ReloadedFile(path, lambda one: self._read(str(one)))
            for path in paths}
        keys: list[Key] = []
        problem = None if paths else InvalidArgument(f"the folder {self._path} has no key")
        for file in self._files.values():
            try:
                keys.append(file.read())
            except InvalidArgument as error:
                problem = error
        return keys, problem

    def _key_files(self) -> list[Path]:
        """Skips hidden files, which Kubernetes and editors leave in the folder."""
        paths = {path for path in self._path.glob("[!.]*") if not path.is_dir()}
        misnamed = {path for path in paths if path.suffix.lower() not in SUFFIXES}
        for path in sorted(misnamed - self._misnamed):
            _log.error("%s %s", path, _MISNAMED)
        self._misnamed = misnamed
        return sorted(paths - misnamed)
