"""The messages waiting to be copied to another topic, and the next batch of copies."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from broker.topic.forwarding.copies import Copy, Labels
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.state_records import PlannedPart
from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import InvalidFrame

OnSettled = Callable[[int], None]
"""Called with a bitmask of the messages that no longer need to be copied.

Each such message was either copied to the target topic or acknowledged while it was queued. Each
message is reported once.
"""


class QueuedEntry:
    """The messages of one entry that are queued to be copied to another topic.

    `body` is None if the queue's cache was full. The entry is then read again from the log.
    """

    __slots__ = (
        "body",
        "count",
        "entry_id",
        "epoch",
        "first_ordinal",
        "labels",
        "ledger_id",
        "left",
        "on_settled",
        "size_bytes",
    )

    def __init__(
        self,
        entry: StoredEntry,
        mask: int,
        labels: Labels,
        on_settled: OnSettled,
        epoch: int,
        *,
        keep: bool,
    ) -> None:
        self.ledger_id = entry.ledger_id
        self.entry_id = entry.entry_id
        self.first_ordinal = entry.first_ordinal
        self.count = entry.count
        self.body = entry if keep else None
        self.size_bytes = _uncompressed_bytes(entry)
        self.labels = labels
        self.on_settled = on_settled
        self.epoch = epoch
        self.left = mask

    @property
    def key(self) -> tuple[int, int]:
        return (self.ledger_id, self.entry_id)

    def settle(self, mask: int) -> None:
        """Mark the messages in `mask` as done, and report each message to `on_settled` once."""
        mask &= self.left
        self.left &= ~mask
        if not self.left:
            self.body = None
        if mask:
            self.on_settled(mask)


@dataclass(frozen=True, slots=True)
class Piece:
    """A subset of the messages of a `QueuedEntry`."""

    queued: QueuedEntry
    mask: int


@dataclass(slots=True)
class ForwardBatch:
    """A batch of message copies for another topic. `pieces[i]` is the original of `copies[i]`."""

    pieces: list[Piece] = field(default_factory=list)
    copies: list[Copy] = field(default_factory=list)
    size_bytes: int = 0
    is_closed: bool = False
    _masks: dict[tuple[int, int], int] = field(default_factory=dict)

    def add(self, piece: Piece, copy: Copy) -> None:
        self.pieces.append(piece)
        self.copies.append(copy)
        self.size_bytes += copy.size_bytes
        self._masks[piece.queued.key] = self.mask_of(piece.queued) | piece.mask

    def accepts(self, group: int | None, recipient: str) -> bool:
        """Return whether a message of this `batch_group` may join. If not, the batch is closed."""
        if self.copies:
            first = self.copies[0]
            self.is_closed |= group is None or (group, recipient) != (first.group, first.recipient)
        return not self.is_closed

    def mask_of(self, queued: QueuedEntry) -> int:
        """Return a bitmask of the entry's messages that are already in this batch."""
        return self._masks.get(queued.key, 0)

    def cut(self) -> list[Piece]:
        """Shorten the batch to its first half, and return the originals of the removed copies."""
        middle = len(self.copies) // 2
        rest = self.pieces[middle:]
        del self.pieces[middle:], self.copies[middle:]
        for piece in rest:
            self._masks[piece.queued.key] &= ~piece.mask
        return rest

    @property
    def parts(self) -> tuple[PlannedPart, ...]:
        """The original messages grouped by entry, for the batch's `ForwardPlanned` record."""
        ordinals = {piece.queued.key: piece.queued.first_ordinal for piece in self.pieces}
        return tuple(
            PlannedPart(*key, first_ordinal, self._masks[key])
            for key, first_ordinal in ordinals.items()
        )


class PendingPieces:
    """A FIFO queue of messages to copy to another topic.

    If a message cannot be sent, for example because it is too large, it moves to a retry list.
    Later messages with the same key also move to the retry list, so that they stay in order.
    Messages with other keys are still sent.
    """

    def __init__(self) -> None:
        self._pieces: deque[Piece] = deque()
        self._aside: deque[Piece] = deque()
        self._keys: set[str] = set()

    def __bool__(self) -> bool:
        return bool(self._pieces)

    @property
    def messages(self) -> int:
        """Number of queued messages, including those that wait for a retry."""
        return sum(piece.mask.bit_count() for piece in (*self._pieces, *self._aside))

    @property
    def messages_aside(self) -> int:
        return sum(piece.mask.bit_count() for piece in self._aside)

    @property
    def first_bytes(self) -> int:
        """The decompressed size of the log entry at the front of the queue."""
        return self._pieces[0].queued.size_bytes

    def add(self, piece: Piece) -> None:
        self._pieces.append(piece)

    def pop(self) -> Piece:
        return self._pieces.popleft()

    def put_back(self, pieces: list[Piece]) -> None:
        """Put unsent messages back at the front of the queue, in the same order."""
        self._pieces.extendleft(reversed(pieces))

    def set_aside(self, piece: Piece, key: str | None) -> None:
        """Move unsendable messages to the retry list, and block their key until the retry."""
        self._aside.append(piece)
        if key is not None:
            self._keys.add(key)

    def holds(self, key: str | None) -> bool:
        """Return whether this key is blocked by an earlier message that could not be sent."""
        return key in self._keys

    def retry_set_aside(self) -> None:
        """Move the messages that could not be sent to the front of the queue, to retry them."""
        self._pieces.extendleft(reversed(self._aside))
        self._aside.clear()
        self._keys.clear()

    def take_all(self) -> list[Piece]:
        """Remove and return all pieces, in order."""
        self.retry_set_aside()
        taken = list(self._pieces)
        self._pieces.clear()
        return taken


def _uncompressed_bytes(entry: StoredEntry) -> int:
    try:
        return parse_header(parse_prefix(entry.body)[1]).uncompressed_bytes
    except InvalidFrame:  # reported when the entry is copied
        return len(entry.body)
