"""The interface through which a feature says which single messages its clients are owed."""

from collections.abc import Hashable
from typing import Protocol

from broker.topic.log.stored_entry import StoredEntry


class Owed(Protocol):
    """The messages that a feature needs at one moment. Below `end`, it will need no others."""

    @property
    def end(self) -> int: ...

    def next_from(self, ordinal: int) -> int:
        """Return the first ordinal from this one on that may be owed, or else at least `end`."""

    def version(self, first: int, end: int) -> Hashable:
        """Return a value that changes when fewer messages of this range may be owed."""

    async def prepare(self) -> None:
        """Do the costly work that only `mask` needs."""

    def mask(self, entry: StoredEntry) -> int:
        """Return a bitmap of the entry's messages that are owed."""
