"""Estimates the byte offsets of messages in a topic's ledgers, without I/O.

For each ledger that this broker wrote or replayed, the offsets of up to `MAX_SAMPLES` evenly spaced
entries are recorded. Between these samples, and in ledgers without samples, messages are assumed to
be of equal size. The estimated size of a backlog is therefore off by at most one entry in a short
ledger. In a long ledger, it is off by a fraction of a percent of the ledger's size.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Sequence

from broker.topic.log.memory_log import AnyLog
from broker.topic.log.stored_entry import StoredEntry
from ledger.position import BEFORE_FIRST, Position
from magnetar.ids import EntryId, LedgerId
from metadata.topics import LedgerInfo

MAX_SAMPLES = 256
"""The maximum number of entry offsets that are sampled per ledger. This many samples take 4 KiB."""
MAX_SAMPLED_LEDGERS = 64
"""The maximum number of ledgers whose entry offsets are sampled.

For older ledgers, only the size and the first ordinal (message number) are known.
"""


class _Samples:
    """The first ordinal (message number) and the byte offset of each sampled entry of a ledger."""

    __slots__ = ("bytes_before", "end_bytes", "end_ordinal", "entries", "ordinals", "stride")

    def __init__(self) -> None:
        self.ordinals = array("q")
        self.bytes_before = array("q")
        self.entries = 0
        self.stride = 1
        self.end_ordinal = 0
        self.end_bytes = 0

    def add(self, first_ordinal: int, end_ordinal: int, size_bytes: int) -> None:
        if self.entries % self.stride == 0:
            if len(self.ordinals) == MAX_SAMPLES:
                self.ordinals, self.bytes_before = self.ordinals[::2], self.bytes_before[::2]
                self.stride *= 2
            if self.entries % self.stride == 0:
                self.ordinals.append(first_ordinal)
                self.bytes_before.append(self.end_bytes)
        self.entries += 1
        self.end_ordinal = end_ordinal
        self.end_bytes += size_bytes


class LogIndex:
    def __init__(self, log: AnyLog) -> None:
        self._log = log
        self._samples: dict[LedgerId, _Samples] = {}
        self._first_ordinals: dict[LedgerId, int] = {}
        self._learned_from: object = None
        """The last seen version of the topic's list of ledgers.

        The index has already copied each ledger's first ordinal (message number) from this version.
        """
        self._replayed_ordinals = array("q")
        """The first ordinals of the last replayed entries, and the end of the last one."""
        self._last_replayed = BEFORE_FIRST
        self.end_ordinal = 0

    def replayed(self, position: Position, first_ordinal: int, end_ordinal: int) -> None:
        """Remember where a message is that a returning consumer is likely to need."""
        ordinals = self._replayed_ordinals
        last = self._last_replayed
        follows = position.ledger_id == last.ledger_id and position.entry_id == last.entry_id + 1
        if not follows or ordinals[-1] != first_ordinal:
            ordinals = self._replayed_ordinals = array("q", [first_ordinal])
        elif len(ordinals) > MAX_SAMPLES:
            del ordinals[: MAX_SAMPLES // 2]
        ordinals.append(end_ordinal)
        self._last_replayed = position

    def position_before(self, ordinal: int) -> Position | None:
        """Return the position before a stored message's entry, or None if that needs a search."""
        ordinals = self._replayed_ordinals
        ledgers = self._log.record.ledgers
        if ordinals and ordinals[0] <= ordinal < ordinals[-1]:
            ledger_id = self._last_replayed.ledger_id
            entry_id = self._last_replayed.entry_id - (
                len(ordinals) - 1 - bisect_right(ordinals, ordinal)
            )
            if self._log.record.ledger(ledger_id) is None:
                return None
            if entry_id > 0:
                return Position(ledger_id, EntryId(entry_id - 1))
            ordinal = ordinals[0]
        at = self._ledger_of(ordinal)
        if at is None or self.first_ordinal_of(ledgers[at].ledger_id) != ordinal:
            return None
        if at == 0:
            return BEFORE_FIRST
        previous = ledgers[at - 1]
        return Position(previous.ledger_id, EntryId(previous.entries - 1))

    def _ledger_of(self, ordinal: int) -> int | None:
        """Return the index of the last ledger that begins by this ordinal, if that is known."""
        ledgers = self._log.record.ledgers
        low = 0
        high = len(ledgers) - (bool(ledgers) and not self._log.entries_of(ledgers[-1]))
        while low < high:
            middle = (low + high) // 2
            first = self.first_ordinal_of(ledgers[middle].ledger_id)
            if first is None:
                return None
            if first <= ordinal:
                low = middle + 1
            else:
                high = middle
        return low - 1 if low else None

    def stored(
        self,
        ledger_id: LedgerId,
        entry_id: int,
        first_ordinal: int,
        end_ordinal: int,
        size_bytes: int,
    ) -> None:
        """Add a newly stored entry to the index.

        Adding the same entry twice does not sample its offset twice.
        """
        self.end_ordinal = end_ordinal
        samples = self._samples.get(ledger_id)
        if samples is None:
            if entry_id:
                return  # the earlier entries of this ledger are unknown
            self.set_first_ordinal(ledger_id, first_ordinal)
            samples = self._samples[ledger_id] = _Samples()
            if len(self._samples) > MAX_SAMPLED_LEDGERS:
                del self._samples[next(iter(self._samples))]
        if entry_id == samples.entries:
            samples.add(first_ordinal, end_ordinal, size_bytes)

    def stored_all(
        self, ledger_id: LedgerId, entries: Sequence[StoredEntry], size_bytes: int
    ) -> None:
        """Add consecutive entries of this total size, at once unless one of them is sampled."""
        samples = self._samples.get(ledger_id)
        if samples is None or entries[0].entry_id != samples.entries:
            for entry in entries:
                first = entry.first_ordinal
                self.stored(ledger_id, entry.entry_id, first, first + entry.count, len(entry.body))
            return
        self.end_ordinal = entries[-1].first_ordinal + entries[-1].count
        if len(entries) <= -samples.entries % samples.stride:
            samples.entries += len(entries)
            samples.end_ordinal = self.end_ordinal
            samples.end_bytes += size_bytes
            return
        for entry in entries:
            samples.add(entry.first_ordinal, entry.first_ordinal + entry.count, len(entry.body))

    def set_first_ordinal(self, ledger_id: LedgerId, first_ordinal: int) -> None:
        """Record the ordinal of a ledger's first message."""
        self._first_ordinals[ledger_id] = first_ordinal
        self._log.note_first_ordinal(ledger_id, first_ordinal)

    def restore_totals(
        self,
        ledger_id: LedgerId,
        entries: int,
        first_ordinal: int,
        end_ordinal: int,
        size_bytes: int,
    ) -> None:
        """Restore the totals for the first `entries` entries of the newest ledger.

        Recovery does not replay these entries, so they cannot be added to the index one by one.
        """
        self.set_first_ordinal(ledger_id, first_ordinal)
        samples = _Samples()
        samples.add(first_ordinal, end_ordinal, size_bytes)
        samples.entries = entries
        self._samples = {ledger_id: samples}

    def first_ordinal_of(self, ledger_id: LedgerId) -> int | None:
        """Return the ordinal of the ledger's first message, or None if it is not known yet."""
        known = self._first_ordinals.get(ledger_id)
        ledgers = self._log.record.ledgers
        if known is None and ledgers is not self._learned_from:
            self._learned_from = ledgers
            for info in ledgers:
                if info.first_ordinal > 0:
                    self._first_ordinals.setdefault(info.ledger_id, info.first_ordinal)
            known = self._first_ordinals.get(ledger_id)
        return known

    def totals_of(self, ledger_id: LedgerId) -> tuple[int, int] | None:
        """Return a ledger's first ordinal (message number) and the total size of its indexed
        entries.

        Return None if the index has no entry offsets for the ledger.
        """
        samples = self._samples.get(ledger_id)
        first = self._first_ordinals.get(ledger_id)
        return None if samples is None or first is None else (first, samples.end_bytes)

    def is_whole(self, info: LedgerInfo) -> bool:
        """Return whether every entry of a closed ledger was added to the index."""
        samples = self._samples.get(info.ledger_id)
        return samples is not None and samples.entries == info.entries

    def forget(self, present: Iterable[LedgerId]) -> None:
        """Forget all ledgers that are not in `present`."""
        kept = set(present)
        for ledger_id in [one for one in self._first_ordinals if one not in kept]:
            del self._first_ordinals[ledger_id]
        for ledger_id in [one for one in self._samples if one not in kept]:
            del self._samples[ledger_id]

    def unknown_first(self) -> LedgerId | None:
        """Return the newest non-empty ledger whose first ordinal (message number) is unknown, or
        None.
        """
        for info in reversed(self._log.record.ledgers):
            if self.first_ordinal_of(info.ledger_id) is None and self._log.entries_of(info):
                return info.ledger_id
        return None

    def bytes_from(self, ordinal: int) -> int:
        """Estimate the bytes from the message with the number `ordinal` to the end of the log.

        If the number of a ledger's first message is unknown, the ledger's whole size is counted.
        """
        found = 0
        end = self.end_ordinal
        for info in reversed(self._log.record.ledgers):
            size_bytes, end = self._log.bytes_of(info), self._log.record.gaps.end_before(end)
            first = self.first_ordinal_of(info.ledger_id)
            if end <= ordinal:
                break
            if first is not None and first <= ordinal:
                return found + max(size_bytes - self._bytes_before(info, ordinal, first, end), 0)
            found += size_bytes
            end = first if first is not None else end
        return found

    def ordinal_with_bytes(self, size_bytes: int) -> int:
        """Estimate the ordinal (message number) at which the last `size_bytes` bytes of the log
        begin.
        """
        left, end = size_bytes, self.end_ordinal
        for info in reversed(self._log.record.ledgers):
            if not self._log.entries_of(info):
                continue
            in_ledger = self._log.bytes_of(info)
            first = self.first_ordinal_of(info.ledger_id)
            if first is None or in_ledger > left:
                return end if first is None else self._ordinal_at(info, in_ledger - left, end)
            left, end = left - in_ledger, first
        return end

    def bytes_consumed(self, info: LedgerInfo, ordinal: int) -> int:
        """Estimate how many bytes of the ledger precede the message with the number `ordinal`."""
        first = self.first_ordinal_of(info.ledger_id)
        if first is None or ordinal <= first:
            return 0
        return self._bytes_before(info, ordinal, first, self._end_of(info))

    def _end_of(self, info: LedgerInfo) -> int:
        end = self.end_ordinal
        for other in reversed(self._log.record.ledgers):
            if other.ledger_id == info.ledger_id:
                break
            first = self.first_ordinal_of(other.ledger_id)
            end = end if first is None else first
        return end

    def _bytes_before(self, info: LedgerInfo, ordinal: int, first: int, end: int) -> int:
        ordinals, bytes_before = self._curve(info, first, end)
        at = bisect_right(ordinals, ordinal) - 1
        if at < 0:
            return 0
        if at == len(ordinals) - 1:
            return bytes_before[-1]
        return bytes_before[at] + _share(
            ordinal - ordinals[at],
            ordinals[at + 1] - ordinals[at],
            bytes_before[at + 1] - bytes_before[at],
        )

    def _ordinal_at(self, info: LedgerInfo, size_bytes: int, end: int) -> int:
        """Return the first ordinal (message number) whose byte offset in the ledger is at least
        `size_bytes`.
        """
        first = self.first_ordinal_of(info.ledger_id)
        assert first is not None
        ordinals, bytes_before = self._curve(info, first, end)
        at = bisect_right(bytes_before, size_bytes - 1)
        if at >= len(ordinals):
            return end
        if at == 0:
            return ordinals[0]
        span = ordinals[at] - ordinals[at - 1]
        missing = bytes_before[at] - size_bytes
        return ordinals[at] - _share(missing, bytes_before[at] - bytes_before[at - 1], span)

    def _curve(self, info: LedgerInfo, first: int, end: int) -> tuple[Sequence[int], Sequence[int]]:
        """Return the points for interpolating byte offsets in a ledger.

        The result is a list of ascending ordinals (message numbers) and a list of their byte
        offsets. The last point is the end of the ledger.
        """
        samples = self._samples.get(info.ledger_id)
        if samples is None or not samples.ordinals:
            return (first, self._log.record.gaps.end_before(end)), (0, self._log.bytes_of(info))
        return (
            [*samples.ordinals, samples.end_ordinal],
            [*samples.bytes_before, samples.end_bytes],
        )


def _share(part: int, whole: int, of: int) -> int:
    return of * part // whole if whole > 0 else 0
