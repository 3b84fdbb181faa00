"""A run: consecutive entries of one ledger, which are cached, sent and acknowledged together.

An entry's *place* is its index in a run. In a run's mask, bit i selects the run's i-th message.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any, Final

from broker.topic.log.stored_entry import StoredEntry

MAX_ENTRIES: Final = 256
MAX_MESSAGES: Final = 4_096
MAX_BYTES: Final = 256 << 10
"""A run that has reached one of these three limits takes no further entry."""
ENTRY_OVERHEAD_BYTES: Final = 300
"""The memory that an entry uses besides its body, so that tiny entries count towards limits."""
RUN_OVERHEAD_BYTES: Final = 700

type Derive[T] = Callable[[list[StoredEntry]], tuple[list[T], int]]
"""Returns one item for each entry, and the memory that the items use."""


def memory_bytes(entries: Sequence[StoredEntry]) -> int:
    """Return the memory that these entries use."""
    return sum([len(entry.body) for entry in entries]) + len(entries) * ENTRY_OVERHEAD_BYTES


class Run:
    """It can grow at its end. All subscriptions share the runs of the tail cache."""

    __slots__ = (
        "_checked",
        "_derived",
        "_not_plain",
        "derived_bytes",
        "entries",
        "entry_id",
        "ledger_id",
        "offsets",
        "on_derived",
        "ordinals",
        "times_ms",
    )

    def __init__(self, first: StoredEntry, on_derived: Callable[[Run, int], None]) -> None:
        """Begin an empty run at the position of `first`."""
        self.ledger_id = first.ledger_id
        self.entry_id = first.entry_id
        self.entries: list[StoredEntry] = []
        self.ordinals = array("q", [first.first_ordinal])
        """The ordinal at which each entry begins, and the one at which the last entry ends."""
        self.offsets = array("q", [0])
        """The total size of the entries before each place, and of all."""
        self.times_ms = array("q")
        self.on_derived: Callable[[Run, int], None] | None = on_derived
        """Tells the run's owner by how much `derived_bytes` has grown."""
        self.derived_bytes = 0
        self._derived: dict[Hashable, tuple[list[Any], int]] = {}
        """The items for each name, and a bitmap of the places that have one."""
        self._checked = 0
        self._not_plain: tuple[int, ...] = ()

    @property
    def memory_bytes(self) -> int:
        entries_bytes = self.offsets[-1] + len(self.entries) * ENTRY_OVERHEAD_BYTES
        return RUN_OVERHEAD_BYTES + entries_bytes + self.derived_bytes

    def extend(self, entries: Sequence[StoredEntry], start: int, max_bytes: int) -> int:
        """Append entries from the index `start` on while they follow and fit. Return the next."""
        own = self.entries
        ordinals = self.ordinals
        offsets = self.offsets
        times_ms = self.times_ms
        ordinal = ordinals[-1]
        max_ordinal = ordinals[0] + MAX_MESSAGES
        size_bytes = offsets[-1]
        entry_id = self.entry_id + len(own)
        before = len(own)
        for entry in entries[start : start + MAX_ENTRIES - before]:
            if entry.entry_id != entry_id or entry.ledger_id != self.ledger_id:
                break
            if entry.first_ordinal != ordinal or ordinal >= max_ordinal or size_bytes > max_bytes:
                break
            entry_id += 1
            ordinal += entry.count
            size_bytes += len(entry.body)
            own.append(entry)
            ordinals.append(ordinal)
            offsets.append(size_bytes)
            times_ms.append(entry.append_time_ms)
        return start + len(own) - before

    def plain_end(self, start: int) -> int:
        """Return the first place from `start` on whose entry is not plain, or the run's length."""
        entries = self.entries
        end = len(entries)
        if self._checked < end:
            for place in range(self._checked, end):
                if not (entries[place].is_known_plain or entries[place].is_plain()):
                    self._not_plain += (place,)
            self._checked = end
        others = self._not_plain
        return others[bisect_left(others, start)] if others and others[-1] >= start else end

    def derived[T](self, name: Hashable, start: int, end: int, derive: Derive[T]) -> list[T]:
        """Return a list by place, of which at least the items in `range(start, end)` are valid.

        The items, such as encoded frames, are kept under `name` for the other subscriptions.
        """
        items, valid = self._derived.get(name) or ([], 0)
        if missing := (1 << end) - (1 << start) & ~valid:
            first = (missing & -missing).bit_length() - 1
            end = missing.bit_length()
            items += [None] * (end - len(items))
            items[first:end], size_bytes = derive(self.entries[first:end])
            self._derived[name] = items, valid | missing
            self.derived_bytes += size_bytes
            if self.on_derived is not None:
                self.on_derived(self, size_bytes)
        return items

    def forget_derived(self) -> None:
        self._derived = {}
        self.derived_bytes = 0


def runs_of(
    entries: Sequence[StoredEntry], on_derived: Callable[[Run, int], None]
) -> Iterator[Run]:
    """Divide entries in log order into runs."""
    start = 0
    while start < len(entries):
        run = Run(entries[start], on_derived)
        start = run.extend(entries, start, MAX_BYTES)
        yield run


Stretch = tuple[Run, int, int]
"""The entries of a run from one place up to another."""
