"""The logins with which a process authenticates to ZooKeeper or to the `magnetar metadata`
server.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import text_of

_LINE: Final = re.compile(r"([A-Za-z0-9_.-]+)\s*:\s*([ -~]+)")
_SUBJECT_LINE: Final = re.compile(r"certificate\s+([\w.]+=.+)")


@dataclass(frozen=True, slots=True)
class Login:
    user: str
    password: str = field(repr=False)
    file: str = field(default="", compare=False)

    def read_again(self) -> Login:
        """Return the first login that the file has now, or this one if that is no password."""
        with suppress(InvalidArgument):
            if self.file and isinstance(first := read_logins(self.file)[0], Login):
                return first
        return self


@dataclass(frozen=True, slots=True)
class Subject:
    """A ZooKeeper login by TLS certificate.

    `name` is the certificate's subject in RFC 2253 form.
    """

    name: str


Logins = tuple[Login, ...]
"""The logins that may access the metadata.

A process uses the first login. The remaining logins are also accepted, so that a password can be
rotated.
"""
ZooKeeperLogins = tuple[Login | Subject, ...]


def passwords_only(logins: ZooKeeperLogins) -> Logins:
    """Return the logins for the `magnetar metadata` server, after checking that all are passwords.

    Raises InvalidArgument if a login is a certificate, because that server accepts only passwords.
    """
    passwords = tuple(login for login in logins if isinstance(login, Login))
    if passwords != logins:
        raise InvalidArgument(
            "invalid login in --metadata-credentials: only ZooKeeper accepts `certificate"
            " SUBJECT`; use USER:PASSWORD with a `magnetar metadata` server"
        )
    return passwords


def users_of(logins: ZooKeeperLogins) -> list[str | Subject]:
    return [login.user if isinstance(login, Login) else login for login in logins]


def read_logins(path: str) -> ZooKeeperLogins:
    """Read a file with lines of `USER:PASSWORD` or `certificate SUBJECT`.

    An empty path means no logins. Raises InvalidArgument if the file is unreadable or malformed.
    """
    if not path:
        return ()
    logins: list[Login | Subject] = []
    for number, line in enumerate(map(str.strip, text_of(Path(path)).splitlines()), 1):
        if found := _LINE.fullmatch(line):
            logins.append(Login(found[1], found[2], path))
        elif found := _SUBJECT_LINE.fullmatch(line):
            logins.append(Subject(found[1]))
        elif line and not line.startswith("#"):
            raise InvalidArgument(
                f"{path}, line {number}: invalid login; write USER:PASSWORD or `certificate"
                " CN=NAME`. USER may contain only letters, digits and `_.-`, and PASSWORD must be"
                " ASCII"
            )
    if not logins:
        raise InvalidArgument(f"{path} contains no login; add a line USER:PASSWORD")
    return tuple(logins)
