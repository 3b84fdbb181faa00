"""The current retained message of each MQTT topic: recent changes in memory, over sorted runs.

Nothing here does I/O. A call that needs an entry of a run raises `NotLoaded`.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from broker.features.mqtt.retained.keys import Pattern, after, key_of, topic_of
from broker.features.mqtt.retained.runs import PAGE_KEYS, Row, Run, RunPage, hash_of
from broker.features.mqtt.state.records import Retained
from metadata.retained import NO_RETAINED, RetainedLedgers

OVERHEAD_BYTES: Final = 300
"""About the memory of a message's objects."""
INDEX_BYTES: Final = 24
"""The memory of a key in the indexes of two runs."""
FOUND_AT_ONCE: Final = 32
INSERTED_AT_ONCE: Final = 32


def index_bytes(key: str, message_bytes: int) -> int:
    """Return the memory that a message needs in a run. Large messages and keys add pages."""
    return message_bytes and INDEX_BYTES + (message_bytes >> 10) + (len(key) ** 2 >> 14)


class RunEntry(NamedTuple):
    """An entry of a run."""

    run: Run
    entry: int
    is_page: bool


class NotLoaded(Exception):
    """Repeat the call once all of `places` are cached."""

    def __init__(self, *places: RunEntry) -> None:
        self.places = places


class Recent:
    """Changes that no run has yet. The state ledger has them."""

    def __init__(self) -> None:
        self.rows: dict[str, Row] = {}
        self._sorted: list[str] = []
        self._unsorted: list[str] = []
        self.memory_bytes = 0
        self.added_messages = self.added_index_bytes = 0
        """By how much these changes raise the table's totals. They can be negative."""
        self.has_expiry = False

    def put(self, row: Row) -> None:
        if (old := self.rows.get(row.key)) is None:
            self._unsorted.append(row.key)
            self.memory_bytes += OVERHEAD_BYTES + len(row.key)
        self.memory_bytes += len(row.message) - (len(old.message) if old else 0)
        self.has_expiry |= row.expires_ms > 0
        self.rows[row.key] = row

    def discard(self, key: str) -> None:
        if (old := self.rows.pop(key, None)) is not None:
            keys = self.keys()
            del keys[bisect_left(keys, key)]
            self.memory_bytes -= OVERHEAD_BYTES + len(key) + len(old.message)

    def count(self, key: str, old_bytes: int, new_bytes: int) -> None:
        """Count that a message replaces another. A size of 0 stands for no message."""
        self.added_messages += bool(new_bytes) - bool(old_bytes)
        self.added_index_bytes += index_bytes(key, new_bytes) - index_bytes(key, old_bytes)

    def keys(self) -> list[str]:
        """Return the keys in ascending order."""
        if len(self._unsorted) > INSERTED_AT_ONCE:
            self._sorted += self._unsorted
            self._sorted.sort()
        else:
            for key in self._unsorted:
                insort(self._sorted, key)
        self._unsorted.clear()
        return self._sorted


class RetainedTable:
    """A topic's retained messages. Only `restore` and the totals work before `is_loaded`."""

    def __init__(self, stored: RetainedLedgers = NO_RETAINED) -> None:
        self.recent = Recent()
        self.writing: Recent | None = None
        """The older changes that are being written as a run."""
        self.runs: list[Run] = []
        """The oldest is first. A run that is not loaded, or is lost, has no pages."""
        self.covered = 0
        """The runs have the effects of all messages before this ordinal."""
        self._stored_messages = self._stored_index_bytes = 0
        self.keys_by_ordinal: dict[int, str] = {}
        """It is kept only until the first run is written."""
        self.set_runs([Run(one, []) for one in stored.runs], stored.covered)
        self.is_loaded = not stored.runs
        self._cache: OrderedDict[RunEntry, RunPage | bytes] = OrderedDict()
        self._cached_bytes = 0
        self.pinned: dict[RunEntry, RunPage | bytes] = {}
        """Entries that count as cached, whatever their size."""

    # --- totals

    def _in_memory(self) -> tuple[Recent, ...]:
        return (self.recent,) if self.writing is None else (self.recent, self.writing)

    @property
    def messages(self) -> int:
        return max(self._stored_messages + sum(x.added_messages for x in self._in_memory()), 0)

    @property
    def index_bytes(self) -> int:
        """The memory that the messages need once all are in runs."""
        added_bytes = sum(one.added_index_bytes for one in self._in_memory())
        return max(self._stored_index_bytes + added_bytes, 0)

    @property
    def memory_bytes(self) -> int:
        recent_bytes = sum(one.memory_bytes for one in self._in_memory())
        return max(self._stored_index_bytes, 0) + recent_bytes + self._cached_bytes

    def deadlines_ms(self) -> Iterator[int]:
        """Yield the times at which messages expire, or 0 if the runs were not read yet."""
        if not self.is_loaded:
            yield 0
        for recent in self._in_memory():
            if recent.has_expiry:
                yield from (row.expires_ms for row in recent.rows.values() if row.expires_ms)
        for run in self.runs:
            yield from (page.expires_ms for page in run.pages if page.expires_ms)

    # --- changes

    def set_runs(self, runs: list[Run], covered: int) -> None:
        self.runs, self.covered = runs, covered
        self._stored_messages = sum(one.stored.added_messages for one in runs)
        self._stored_index_bytes = sum(one.stored.added_index_bytes for one in runs)
        if covered:
            self.keys_by_ordinal = {}

    def apply(self, change: Retained) -> None:
        """Apply a change, unless the runs have it already."""
        if change.ordinal >= self.covered:
            self.put(Row(key_of(change.topic), change.ordinal, change.expires_ms, change.message))

    def put(self, row: Row) -> None:
        """Replace or remove a topic's message."""
        key, recent = row.key, self.recent
        if not self.is_loaded:  # the loading counts it
            recent.put(row)
            return
        recent.count(key, self.size_of(key), len(row.message))
        if not self.covered:
            if (old := self._recent_row(key)) is not None:
                self.keys_by_ordinal.pop(old.ordinal, None)
            if row.message:
                self.keys_by_ordinal[row.ordinal] = key
        hides_older = self.writing is not None or self.runs
        recent.put(row) if row.message or hides_older else recent.discard(key)

    def snapshot(self) -> Iterator[Retained]:
        """Yield the changes that no run has."""
        for recent in reversed(self._in_memory()):
            for key, ordinal, expires_ms, message in recent.rows.values():
                yield Retained(topic_of(key), ordinal, message, expires_ms)

    # --- reading

    def _recent_row(self, key: str) -> Row | None:
        row = self.recent.rows.get(key)
        return self.writing.rows.get(key) if row is None and self.writing is not None else row

    def size_of(self, key: str) -> int:
        """Return the size of a topic's message, or 0 if it has none. This needs no entry."""
        row = self._recent_row(key)
        return self.size_in_runs(key) if row is None else len(row.message)

    def size_in_runs(self, key: str) -> int:
        """Like `size_of`, but without the changes in memory."""
        key_hash = hash_of(key) if self.runs else b""
        for run in reversed(self.runs):
            if (found := run.find(key, key_hash)) is not None:
                return found[1]
        return 0

    def is_current(self, key: str, run: Run) -> bool:
        """Return whether a topic's latest change is the one in this run."""
        key_hash = hash_of(key)
        newest = next((one for one in reversed(self.runs) if one.find(key, key_hash)), None)
        return newest is run and self._recent_row(key) is None

    def get(self, key: str) -> Row | None:
        """Return a topic's message, even if it has expired. Raises NotLoaded."""
        if (row := self._recent_row(key)) is not None:
            return row if row.message else None
        key_hash = hash_of(key)
        for run in reversed(self.runs):
            if (found := run.find(key, key_hash)) is None:
                continue
            [page] = self._pages([RunEntry(run, found[0].entry, True)])
            if (slot := page.slot(key)) is None:  # another key has the same hash
                continue
            if not slot.size_bytes:
                return None
            if not isinstance(
                values := self.cached(place := RunEntry(run, slot.entry, False)), bytes
            ):
                raise NotLoaded(RunEntry(run, found[0].entry, True), place)
            message = values[slot.offset : slot.offset + slot.size_bytes]
            return Row(key, slot.ordinal, slot.expires_ms, message)
        return None

    def search(self, pattern: Pattern, first: str) -> tuple[list[str], str | None]:
        """Search about one page of keys, from `first` on. Raises NotLoaded.

        Return the matches in ascending order, and where to go on, or None at the end. The matches
        can include topics whose message was removed.
        """
        if (start := pattern.seek(first)) is None:
            return [], None
        ends, places = [] if pattern.end is None else [pattern.end], []
        for run in self.runs:
            if (page := run.page_from(start)) is None:
                continue
            if page.first_key > start:
                ends.append(page.first_key)
            else:
                ends.append(after(page.last_key))
                places.append(RunEntry(run, page.entry, True))
        sources = [one.keys for one in self._pages(places)]
        sources += [one.keys() for one in self._in_memory()]
        end, found = min(ends, default=None), set[str]()
        for keys in sources:
            low = bisect_left(keys, start)
            high = len(keys) if end is None else bisect_left(keys, end)
            if high > low + PAGE_KEYS:
                end = keys[high := low + PAGE_KEYS]
            if high > low:
                found.update(
                    some := [*islice(filter(pattern.matches, keys[low:high]), FOUND_AT_ONCE)]
                )
                if len(some) == FOUND_AT_ONCE:
                    end = after(some[-1])
        if end is None:
            return sorted(found), None
        return sorted(one for one in found if one < end), pattern.seek(end)

    # --- the cache

    def _pages(self, places: list[RunEntry]) -> list[RunPage]:
        pages = [one for one in map(self.cached, places) if isinstance(one, RunPage)]
        if len(pages) < len(places):
            raise NotLoaded(*places)
        return pages

    def cached(self, place: RunEntry) -> RunPage | bytes | None:
        if (found := self._cache.get(place)) is None:
            return self.pinned.get(place)
        self._cache.move_to_end(place)
        return found

    def cache(self, place: RunEntry, content: RunPage | bytes, max_bytes: int) -> None:
        """Add an entry that is not cached, and drop the least recently used above `max_bytes`."""
        self._cache[place] = content
        self._cached_bytes += _memory_of(content)
        while self._cached_bytes > max_bytes:
            self._cached_bytes -= _memory_of(self._cache.popitem(last=False)[1])

    def drop_unused_entries(self) -> None:
        """Drop the cached entries of runs that were replaced, which keep their index in memory."""
        for place in [one for one in self._cache if one.run not in self.runs]:
            self._cached_bytes -= _memory_of(self._cache.pop(place))


def _memory_of(content: RunPage | bytes) -> int:
    return OVERHEAD_BYTES + (content.memory_bytes if isinstance(content, RunPage) else len(content))
