"""A completely written sorted run: its index, and cursors over its messages and tombstones.

A cursor does no I/O. It reports which blocks it needs, and the caller loads those blocks. The
cursor drops each block after use.
"""

from bisect import bisect_right
from typing import Final

from broker.topic.schedule.runs.blocks import Footer, Index, MarkBlock, NameIndex
from broker.topic.schedule.runs.due import Due
from magnetar.entry import ScheduleMark, SchedulePlace
from magnetar.ids import LedgerId

BLOCKS_AHEAD: Final = 2
"""Number of blocks that a cursor holds: the current one and the next."""


class MarkCursor:
    """A cursor over a sorted run's messages or tombstones, starting past the sort key `after`."""

    __slots__ = ("_after", "_at", "_blocks", "_index", "_number")

    def __init__(self, index: Index, after: ScheduleMark) -> None:
        self._index = index
        self._after = after
        self._number = block_of(index, after)
        self._at = -1
        """The position in the current block, or -1 until that block is loaded."""
        self._blocks: dict[int, MarkBlock] = {}
        self._settle()

    @property
    def head(self) -> tuple[int, int] | None:
        """The next sort key (due time and sequence number), or None at the end.

        While `ready` is false, the value is only a lower bound for that key.
        """
        if self._number >= len(self._index):
            return None
        block = self._blocks.get(self._number)
        if block is not None and self._at >= 0:
            return block.dues_ms[self._at], block.sequences[self._at]
        return max(_first(self._index, self._number), (*self._after,))

    @property
    def ready(self) -> bool:
        """Whether the block with the next item is loaded, or the cursor is at the end."""
        return self._number >= len(self._index) or self._at >= 0

    @property
    def left(self) -> int:
        """Number of remaining items. The number is exact only while `ready` is true."""
        if self._number >= len(self._index):
            return 0
        return self._index.count - self._index.before[self._number] - max(self._at, 0)

    def wanted(self, until_ms: int) -> list[int]:
        """Return the numbers of the next blocks needed for the messages due by `until_ms`."""
        head = self.head
        if head is None or head[0] > until_ms:
            return []
        following = self._number + 1
        found = [] if self._number in self._blocks else [self._number]
        if (
            following < len(self._index)
            and following not in self._blocks
            and self._index.dues_ms[following] <= until_ms
        ):
            found.append(following)
        return found

    def loaded(self, number: int, block: MarkBlock) -> None:
        """Give the cursor a loaded block, whose number was returned by `wanted`."""
        if self._number <= number < self._number + BLOCKS_AHEAD:
            self._blocks[number] = block
            self._settle()

    def current(self) -> tuple[MarkBlock, int]:
        """Return the block that contains the next item, and the item's position in that block.

        The cursor must be `ready` and not at the end.
        """
        return self._blocks[self._number], self._at

    def advance(self) -> None:
        """Move past the next item. The cursor must be `ready`."""
        block = self._blocks[self._number]
        self._at += 1
        if self._at >= len(block):
            self._next_block()
            self._settle()

    def _next_block(self) -> None:
        self._blocks.pop(self._number, None)
        self._number += 1
        self._at = -1

    def _settle(self) -> None:
        """Position the cursor on the first item past `after`, if the current block is loaded."""
        while self._at < 0:
            block = self._blocks.get(self._number)
            if block is None:
                return
            self._at = position_after(block, self._after)
            if self._at >= len(block):
                self._next_block()


def block_of(index: Index, mark: ScheduleMark) -> int:
    """Return the number of the block in which to start searching for sort keys after `mark`."""
    at = bisect_right(range(len(index)), (*mark,), key=lambda number: _first(index, number))
    return max(at - 1, 0)


def _first(index: Index, number: int) -> tuple[int, int]:
    return index.dues_ms[number], index.sequences[number]


def position_after(block: MarkBlock, mark: ScheduleMark) -> int:
    """Return the position of the block's first item with a sort key after `mark`."""
    return bisect_right(
        range(len(block)), (*mark,), key=lambda at: (block.dues_ms[at], block.sequences[at])
    )


class SortedRun:
    """A sorted run: an immutable ledger of delayed messages and tombstones in delivery order.

    `messages` and `tombstones` are cursors. Both start after the last delivered message.
    """

    __slots__ = ("_retired", "footer", "ledger_id", "messages", "size_bytes", "tombstones")

    def __init__(
        self, ledger_id: LedgerId, size_bytes: int, footer: Footer, after: ScheduleMark
    ) -> None:
        self.ledger_id = ledger_id
        self.size_bytes = size_bytes
        self.footer = footer
        self.messages = MarkCursor(footer.messages, after)
        self.tombstones = MarkCursor(footer.tombstones, after)
        self._retired = False

    def retire(self) -> None:
        """Stop delivering messages from this sorted run, because it was merged or is obsolete."""
        self._retired = True

    # --- the `PendingMessages` protocol

    @property
    def head(self) -> tuple[int, int] | None:
        return None if self._retired else self.messages.head

    @property
    def ready(self) -> bool:
        return self.messages.ready

    def current(self) -> Due:
        block, at = self.messages.current()
        assert block.view is not None
        return Due(block.view, at, None)

    def advance(self) -> None:
        self.messages.advance()

    # --- positions in the ledger

    @property
    def first_tombstones(self) -> int:
        """The entry id of the first block of tombstones."""
        return len(self.footer.messages)

    @property
    def first_names(self) -> int:
        """The entry id of the first block of the message id index."""
        return len(self.footer.messages) + len(self.footer.tombstones)

    @property
    def first_keys(self) -> int:
        """The entry id of the first block of the index by schedule key."""
        return self.first_names + len(self.footer.names)

    def keys_block_of(self, digest: bytes) -> int | None:
        """Return the number of the block that may list this schedule key, or None."""
        return None if self.footer.keys is None else self.footer.keys.block_of(digest)

    def names_block_of(self, place: SchedulePlace) -> int | None:
        """Return the number of the index block that may list the message whose id is `place`.

        The result is None if no block can list it.
        """
        number = last_block_up_to(self.footer.names, place)
        return number if number >= 0 else None


def last_block_up_to(names: NameIndex, place: SchedulePlace) -> int:
    """Find the block of a sorted run's index in which to look for a delayed message.

    `place` is the message's id, and `names` has the first id of each block. Return the block's
    number, or -1 if `place` is lower than all ids in the index.
    """
    return (
        bisect_right(
            range(len(names)),
            (*place,),
            key=lambda number: (
                names.ledger_ids[number],
                names.entry_ids[number],
                names.batch_indexes[number],
            ),
        )
        - 1
    )
