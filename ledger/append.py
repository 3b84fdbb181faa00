"""An entry that waits to be stored in a chain of ledgers, and how it learns its outcome."""

from collections.abc import Callable
from typing import Any, Protocol

from ledger.position import Position
from magnetar.errors import LedgerError

OnAppended = Callable[[Position | LedgerError], None]
"""The callback of an append. Callbacks run once each, in the order of the appends.

The argument is the entry's position, LedgerFenced (outcome unknown) or LedgerClosed (certainly not
stored).
"""
OnAppendedMany = Callable[[list[Any], Position | LedgerError], None]
"""A callback that appends share. It runs once for consecutive appends with the same outcome.

The arguments are those appends, and what `OnAppended` would get for the last of them.
"""


class Append(Protocol):
    """The caller's own object for an entry. Its body must not change before `on_done`."""

    body: bytes
    on_done: OnAppendedMany


class SingleAppend:
    """An `Append` that shares its callback with no other."""

    __slots__ = ("body", "on_done")

    def __init__(self, body: bytes, on_done: OnAppended) -> None:
        self.body = body
        self.on_done: OnAppendedMany = lambda _appends, result: on_done(result)
