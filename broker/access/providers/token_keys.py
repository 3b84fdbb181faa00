"""Verifies tokens signed with the cluster's own keys, which can be rotated without a restart."""

import logging
import math
from collections import deque
from functools import partial
from pathlib import Path
from typing import Final

from broker.settings import AccessSettings
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import Credentials, Identity
from magnetar.runtime.clock import Clock
from magnetar.runtime.small_files import ReloadedFile
from magnetar.tokens import Key, Verifier, WrongKey

SUFFIXES: Final = (".key", ".pub", ".pem", ".der")
"""The suffixes of key files.

Other files in the key folder are ignored. Any text is a valid secret key, so a stray file would
otherwise be trusted as one.
"""
MAX_FORMER_KEYS: Final = 64
REWRITE_S: Final = 1.0
"""How long to wait for a token key to reappear after it has vanished from its file.

The key may be missing only for a moment, while another program rewrites the file.
"""
_MISNAMED: Final = f"is not named like a key ({', '.join(SUFFIXES)}); rename or remove it"

_log = logging.getLogger(__name__)


class TokenKeysProvider:
    """Verifies tokens with keys from an environment variable, a file or a folder."""

    def __init__(self, settings: AccessSettings, clock: Clock) -> None:
        self._clock = clock
        where = settings.token_key
        self._read = partial(Key.read, algorithm=settings.token_algorithm)
        self._verifier = Verifier(settings.token_audience, settings.token_issuer)
        self._fixed = self._read(where) if where.startswith("env:") else None
        self._path = Path(where.removeprefix("file://"))
        self._files: dict[Path, ReloadedFile[Key]] = {}
        self._misnamed: set[Path] = set()
        self._current: list[Key] = []
        self._former: deque[Key] = deque(maxlen=MAX_FORMER_KEYS)
        self._removed_s = -math.inf
        self._problem = ""
        _, problem = self._keys()
        if self._misnamed:
            raise InvalidArgument(f"{min(self._misnamed)} {_MISNAMED}")
        if problem:
            raise problem

    def accepts(self, credentials: Credentials) -> bool:
        return credentials.token.count(".") == 2

    async def identify(self, credentials: Credentials) -> Identity:
        keys, problem = self._keys()
        if problem and (left_s := self._removed_s + REWRITE_S - self._clock.monotonic_s()) > 0:
            await self._clock.sleep(left_s)
            keys, problem = self._keys()
        if not self._files and not keys:  # removed on purpose, so this is not an outage
            raise Unauthorized(
                "cannot verify the token: the broker has no key for tokens; add a key file to the"
                " broker's --token-key folder"
            )
        try:
            return self._verifier.identity(credentials.token, keys)
        except WrongKey as error:
            if problem is None:
                raise
            try:
                self._verifier.identity(credentials.token, self._former)
            except WrongKey:
                raise problem from None  # an unreadable key may be the right one
            raise Unauthorized(
                "the key that signed this token was removed; get a new token"
            ) from error

    def _keys(self) -> tuple[list[Key], InvalidArgument | None]:
        """Return the readable token keys and an error.

        The error is None if all keys could be read. Raises InvalidArgument if the folder cannot be
        listed.
        """
        if self._fixed is not None:
            return [self._fixed], None
        paths = self._key_files()
        self._files = {
            path: self._files.get(path) or ReloadedFile(path, lambda one: self._read(str(one)))
            for path in paths
        }
        keys: list[Key] = []
        problem = None if paths else InvalidArgument(f"the folder {self._path} has no key")
        for file in self._files.values():
            try:
                keys.append(file.read())
            except InvalidArgument as error:
                problem = error
        self._track_changes(keys, problem)
        return keys, problem

    def _track_changes(self, keys: list[Key], problem: InvalidArgument | None) -> None:
        if removed := [key for key in self._current if key not in keys]:
            self._former.extend(key for key in removed if key not in self._former)
            self._removed_s = self._clock.monotonic_s()
        if problem and self._current and str(problem) != self._problem:
            _log.error("a key of --token-key cannot be used: %s", problem)
        self._current, self._problem = keys, str(problem)

    def _key_files(self) -> list[Path]:
        """List the key files, skipping the hidden files of Kubernetes and editors."""
        try:
            listed = [*self._path.iterdir()]
        except FileNotFoundError, NotADirectoryError:
            return [self._path]
        except OSError as error:
            raise InvalidArgument(f"cannot read {self._path}: {error.strerror}") from error
        paths = {path for path in listed if not (path.name.startswith(".") or path.is_dir())}
        misnamed = {path for path in paths if path.suffix.lower() not in SUFFIXES}
        for path in sorted(misnamed - self._misnamed):
            _log.error("%s %s", path, _MISNAMED)
        self._misnamed = misnamed
        return sorted(paths - misnamed)
