"""The messages waiting to be copied to another topic, and the next batch of copies."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from itertools import accumulate, takewhile
from typing import NamedTuple

from broker.topic.forwarding.copies import Copies, Labels, payload_sizes
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.state_records import PlannedPart
from magnetar.entry import NO_SCHEMA_VERSION, EntryView, indexes_of, parse_header, parse_prefix
from magnetar.errors import InvalidFrame

OVERHEAD_BYTES = 64
"""The approximate size of a copy's provenance, checksum and lengths."""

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


class Piece(NamedTuple):
    """A subset of the messages of a `QueuedEntry`."""

    queued: QueuedEntry
    mask: int

    def split(self, count: int) -> tuple[Piece, Piece]:
        """Return the first `count` messages, and the others. Either may be empty."""
        mask = self.mask
        if count < mask.bit_count():
            mask &= (1 << indexes_of(mask)[count]) - 1
        return Piece(self.queued, mask), Piece(self.queued, self.mask ^ mask)


class ForwardBatch:
    """A batch of copies for another topic. `pieces` are their originals, in the same order."""

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self.pieces: list[Piece] = []
        self.copies = Copies()
        self.is_closed = False
        """Whether it is full, or the next message cannot share a batch with its messages."""
        self.recipient = ""
        """The only subscription that gets the copies, or "" if all do."""
        self.schema_version = NO_SCHEMA_VERSION
        self.first_key: str | None = None
        self._group: int | None = None
        """The `EntryView.batch_group` of all its messages."""
        self._room_messages = max_messages
        self._room_bytes = max_bytes
        self._masks: dict[tuple[int, int], int] = {}

    def fitting(self, view: EntryView, indexes: list[int], labels: Labels) -> list[int]:
        """Return the first of these messages that may join. If none may, the batch is closed."""
        group = view.batch_group(indexes[0])
        if self.pieces and (group, labels.recipient) != (self._group, self.recipient):
            self.is_closed = True
            return []
        if group is None or len(indexes) == 1:
            return indexes[:1]
        ends = accumulate(_sizes(view, indexes[: self._room_messages], labels))
        indexes = indexes[: min(bisect_left([*ends], self._room_bytes) + 1, self._room_messages)]
        return [*takewhile(lambda index: view.batch_group(index) == group, indexes)]

    def add(self, piece: Piece, view: EntryView, entry: StoredEntry, indexes: list[int]) -> None:
        """Copy messages that `fitting` has returned, or none. Raises the errors of `Copies.add`."""
        queued, first = piece.queued, indexes[0]
        if not self.pieces:
            self.recipient, self.first_key = queued.labels.recipient, view.key(first)
            self._group, self.schema_version = view.batch_group(first), view.schema_version(first)
        self.copies.add(view, entry, indexes, queued.labels)
        self.pieces.append(piece)
        self._masks[queued.key] = self.mask_of(queued) | piece.mask
        self._room_messages -= len(indexes)
        self._room_bytes -= sum(_sizes(view, indexes, queued.labels))
        self.is_closed = self._group is None or self._room_messages <= 0 or self._room_bytes <= 0

    def mask_of(self, queued: QueuedEntry) -> int:
        """Return a bitmask of the entry's messages that are already in this batch."""
        return self._masks.get(queued.key, 0)

    def cut(self) -> list[Piece]:
        """Shorten the batch to its first half, and return the originals of the removed copies."""
        left = len(self.copies) // 2
        self.copies.keep(left)
        pieces, self.pieces, rest = self.pieces, [], []
        for piece in pieces:
            kept, removed = piece.split(left)
            left -= kept.mask.bit_count()
            if kept.mask:
                self.pieces.append(kept)
            if removed.mask:
                rest.append(removed)
                self._masks[piece.queued.key] &= ~removed.mask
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

    def bytes_up_to(self, limit: int) -> int:
        """Return the approximate size of the copies of all queued entries, or else `limit`."""
        size_bytes = 0
        for queued, _ in self._pieces:
            added = queued.count * (queued.labels.added_bytes + OVERHEAD_BYTES)
            if (size_bytes := size_bytes + queued.size_bytes + added) >= limit:
                return limit
        return size_bytes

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

    @property
    def holds_keys(self) -> bool:
        return bool(self._keys)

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


def _sizes(view: EntryView, indexes: list[int], labels: Labels) -> list[int]:
    """Return the approximate encoded size of each message's copy."""
    header = view.header
    added = header.properties_bytes // header.count + labels.added_bytes + OVERHEAD_BYTES
    return [size + added for size in payload_sizes(view, indexes)]


def _uncompressed_bytes(entry: StoredEntry) -> int:
    try:
        header = parse_header(parse_prefix(entry.body)[1])
        return header.uncompressed_bytes + header.properties_bytes
    except InvalidFrame:  # reported when the entry is copied
        return len(entry.body)
