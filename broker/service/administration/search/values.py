"""The requests and responses of a search, between the broker that was asked and an owner."""

from dataclasses import dataclass

from magnetar.admin.topic_values import StoredMessage


@dataclass(frozen=True, slots=True)
class SearchQuery:
    """The conditions of a search. `magnetar.admin.messages.Messages.search` describes most."""

    key: str | None = None
    contains: bytes = b""
    where: str = ""
    since_ms: int = 0
    until_ms: int = 0
    delayed: bool = True
    failed_in: str = ""
    """If set, only dead letters from this topic or partition match."""
    newest: int = 0
    """If not 0, only this many messages at the end of each partition are searched."""
    max_data_bytes: int = 0
    """If not 0, the payloads of the matches are truncated to this size."""


@dataclass(frozen=True, slots=True)
class SearchPosition:
    """How far a partition has been searched. Its delayed messages come first, then its log."""

    created_ms: int = 0
    """The partition's creation time, which tells it from a later one of the same name."""
    due_ms: int = -1
    sequence: int = -1
    """Together with `due_ms`, the sort key of the last delayed message that was examined."""
    ordinal: int = 0
    """The offset of the next message to examine."""
    end_ordinal: int = -1
    """The offset at which the search ends, or -1 until the delayed messages are done."""

    @property
    def done(self) -> bool:
        return 0 <= self.end_ordinal <= self.ordinal


@dataclass(frozen=True, slots=True)
class PartitionMatches:
    """The result of one step. A step that only counts sets the total and the dead-letter topics."""

    messages: tuple[StoredMessage, ...] = ()
    position: SearchPosition = SearchPosition(end_ordinal=0)
    scanned_messages: int = 0
    total_messages: int = 0
    not_json_messages: int = 0
    warnings: tuple[str, ...] = ()
    dead_letter_topics: tuple[str, ...] = ()
