"""The interface that every metadata store implements.

Paths look like `/a/b`. Parents are created as needed and are not deleted automatically. Versions
start at 0 and grow by one with each `put`. A session represents a running process, and its
ephemeral nodes are deleted when it ends. A session has these states:

    CONNECTED ──link or server silent──▶ SUSPENDED ──server says it ended──▶ LOST
        ▲────────reached in time────────────┘                                 │
        └──────────a new session, with another `session_id`───────────────────┘

Only the server declares a session LOST. An outage of the metadata servers ends no session, because
the servers give every session a fresh timeout when they return. To notice an outage while it lasts,
a caller checks `silence_s`. After LOST the store opens a new session by itself, reports CONNECTED,
and fires every watch. Callers must then recreate their ephemeral nodes.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Final, Protocol

from magnetar.errors import InvalidArgument, MetadataError, NotFound

_PLAIN_PATH: Final = re.compile(r"(/(?!\.\.?(/|$))[ -.0-~]+)+")
"""Matches the valid paths that are ASCII, much faster than the checks that name a problem."""
MAX_VALUE_BYTES: Final = 1_000_000
"""Maximum size of a node's value; ZooKeeper refuses packets above 1 MiB."""

Cancel = Callable[[], None]
"""A function that removes a watch or callback. Calling it again does nothing."""
KnownVersion = Callable[[], int]
"""Returns a version of a watched node for which the watcher needs no call, or `ABSENT`."""
ABSENT: Final = -1


@dataclass(frozen=True, slots=True)
class Record:
    """The value of a node, and its version for `put`."""

    value: bytes
    version: int


@dataclass(frozen=True, slots=True)
class Guard:
    """An extra condition for a write: another node, at `path`, must have the given version.

    That node's value must be empty, because a guarded delete overwrites the value in order to
    increase the version.
    """

    path: str
    version: int
    outer: Guard | None = None
    """A second condition, whose node is only checked. It reveals that `path` was recreated."""


class QuotaExceeded(MetadataError):
    """The store refused a write because of a quota. It can succeed once there is room again."""


class SessionState(Enum):
    """The state of a session, as the client knows it. The module docstring has a diagram."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    LOST = "lost"


class MetadataStore(Protocol):
    """One session with a metadata store.

    Any call may raise ConnectionLoss if no response arrives in time, or SessionExpired if the
    session ends first. In both cases the outcome of a write is unknown.
    """

    @property
    def checks_outer_guards(self) -> bool:
        """Whether writes check `Guard.outer`. If not, a guard's node must never be deleted."""

    @property
    def session_id(self) -> int:
        """The id of the current session. It changes after LOST."""

    @property
    def session_timeout_s(self) -> float:
        """The negotiated session timeout: the server ends the session after this many seconds
        without contact.
        """

    @property
    def state(self) -> SessionState: ...

    def silence_s(self) -> float:
        """Return the seconds since the session was last known to be alive.

        The time counts from when the latest answered request was sent. While the session is
        CONNECTED, a time below a third of the session timeout is reported as 0.
        """

    def on_session(self, callback: Callable[[SessionState], None]) -> Cancel:
        """Call `callback` for each change of `state`, in order, on the event loop."""

    async def get(self, path: str) -> Record:
        """Return a node's value and version.

        Raises NotFound only if the node certainly does not exist. A stale replica never causes
        NotFound.
        """

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        """Create a node and its missing parents, and return version 0.

        Raises AlreadyExists, or InvalidArgument if the parent is ephemeral.
        """

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        """Replace a node's value if `version` and the guard's version are current.

        Returns `version` + 1. Raises BadVersion or NotFound.
        """

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        """Delete a node.

        If `guard` is given, the same transaction checks and then increases the version of the
        guard's node. Raises NotFound, BadVersion or NotEmpty.
        """

    async def children(self, path: str) -> list[str]:
        """Return the sorted names of a node's children.

        Raises NotFound only if the node is certainly absent.
        """

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        """Call `callback` after a node is created, changed or deleted, or its children change.

        The node need not exist. No later change is missed, but several changes may run the callback
        only once. The callback also runs after a reconnect, and possibly once when the watch is
        set.

        A store may omit a call if it finds the node at the version that `known` returns. It never
        omits the call for a creation, a deletion, a change of children or a reconnect.
        """

    async def close(self) -> None:
        """End the session, which deletes its ephemeral nodes. Later calls raise AlreadyClosed."""


def check_path(path: str) -> None:
    """Raise InvalidArgument unless `path` is `/` or `/name/name`, with plain names."""
    if path == "/" or _PLAIN_PATH.fullmatch(path):
        return
    parts = path.split("/")
    if parts[0] or len(parts) < 2 or any(part in ("", ".", "..") for part in parts[1:]):
        raise InvalidArgument(f"invalid metadata path {path!r}: expected the form /a/b")
    if any(ord(letter) < 0x20 or 0x7F <= ord(letter) <= 0x9F for letter in path):
        raise InvalidArgument(f"invalid metadata path {path!r}: it contains control characters")
    if any(0xD800 <= ord(letter) <= 0xF8FF or ord(letter) >= 0xFFF0 for letter in path):
        raise InvalidArgument(
            f"invalid metadata path {path!r}: it contains characters that ZooKeeper refuses"
        )


def check_value(path: str, value: bytes) -> None:
    """Raise InvalidArgument if `value` is larger than MAX_VALUE_BYTES."""
    if len(value) > MAX_VALUE_BYTES:
        raise InvalidArgument(
            f"the record at {path} is too large: {len(value)} bytes, the limit is {MAX_VALUE_BYTES}"
        )


def parent_of(path: str) -> str:
    """Return the parent of a path, such as `/a` for `/a/b` and `/` for `/a`."""
    return path.rpartition("/")[0] or "/"


async def child_names(store: MetadataStore, path: str) -> list[str]:
    """Return the sorted names of a node's children, or an empty list if it does not exist."""
    try:
        return await store.children(path)
    except NotFound:
        return []
