"""The exact set of messages that a subscription has acknowledged. Its size is not limited.

Messages are identified by their offsets, called *ordinals*. All ordinals below the cursor's `floor`
are acknowledged. Higher ordinals are tracked in bitmaps (*chunks*) of `CHUNK_ORDINALS` bits. A
chunk exists only if one of its messages is acknowledged. A million scattered holes therefore cost a
few hundred kilobytes, and a range without holes costs almost nothing.
"""

from collections.abc import Iterable, Iterator

from metadata.gaps import NO_GAPS, Gaps

CHUNK_BITS = 12
CHUNK_ORDINALS = 1 << CHUNK_BITS
CHUNK_MASK = CHUNK_ORDINALS - 1
FULL_CHUNK = (1 << CHUNK_ORDINALS) - 1


def full_mask(count: int) -> int:
    """Return a bitmask with the lowest `count` bits set."""
    return (1 << count) - 1


def lowest_bits(mask: int, limit: int) -> int:
    """Keep the lowest set bits of `mask`, at most `limit` of them, and clear the rest."""
    if mask.bit_count() <= limit:
        return mask
    consecutive = mask & (mask & -mask) * ((1 << max(limit, 0)) - 1)
    if consecutive.bit_count() == limit:
        return consecutive
    low, high = 0, mask.bit_length()
    while low < high:  # find the shortest prefix with `limit` set bits
        middle = (low + high) // 2
        if (mask & full_mask(middle)).bit_count() < limit:
            low = middle + 1
        else:
            high = middle
    return mask & full_mask(low)


def runs_of(first: int, mask: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges of the offsets `first + i` for the set bits i of `mask`."""
    while mask:
        unset = (mask & -mask).bit_length() - 1
        mask >>= unset
        length = (mask ^ mask + 1).bit_length() - 1
        yield first + unset, (first := first + unset + length)
        mask >>= length


def _pieces(first: int, mask: int) -> Iterator[tuple[int, int]]:
    """Split a bitmask of messages into (chunk number, bitmap) pairs.

    Bit i of `mask` stands for the message at offset `first + i`.
    """
    chunk = first >> CHUNK_BITS
    mask <<= first & CHUNK_MASK
    while mask:
        bits = mask & FULL_CHUNK
        if bits:
            yield chunk, bits
        mask >>= CHUNK_ORDINALS
        chunk += 1


def _range_pieces(first: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the message offsets `first` to `end - 1` as (chunk number, bitmap) pairs."""
    while first < end:
        chunk = first >> CHUNK_BITS
        border = min(end, (chunk + 1) << CHUNK_BITS)
        count = border - first
        if count == CHUNK_ORDINALS:
            yield chunk, FULL_CHUNK
        else:
            yield chunk, ((1 << count) - 1) << (first & CHUNK_MASK)
        first = border


class OrdinalBitmap:
    """A sparse set of message offsets (ordinals).

    For example, it can hold the messages acknowledged since a cursor was last written.
    """

    __slots__ = ("chunks",)

    def __init__(self) -> None:
        self.chunks: dict[int, int] = {}

    def add_range(self, first: int, end: int) -> None:
        """Add the message offsets `first` to `end - 1`."""
        chunks = self.chunks
        for chunk, bits in _range_pieces(first, end):
            chunks[chunk] = chunks.get(chunk, 0) | bits

    def add_mask(self, first: int, mask: int) -> None:
        """Add the message offset `first + i` for every set bit i of `mask`."""
        chunks = self.chunks
        for chunk, bits in _pieces(first, mask):
            chunks[chunk] = chunks.get(chunk, 0) | bits

    def add_chunks(self, chunks: Iterable[tuple[int, int]]) -> None:
        """Add the message offsets given as (chunk number, bitmap) pairs."""
        for chunk, bits in chunks:
            self.chunks[chunk] = self.chunks.get(chunk, 0) | bits

    def take(self, first: int, count: int) -> int:
        """Remove the message offsets `first` to `first + count - 1` from the set.

        Return a bitmask in which bit i is set if `first + i` was in the set.
        """
        found = 0
        for chunk, wanted in _range_pieces(first, first + count):
            if bits := self.chunks.get(chunk, 0) & wanted:
                found |= bits << (chunk - (first >> CHUNK_BITS) << CHUNK_BITS)
                if left := self.chunks.pop(chunk) ^ bits:
                    self.chunks[chunk] = left
        return found >> (first & CHUNK_MASK)

    def above(self, floor: int) -> list[tuple[int, int]]:
        """Return the message offsets at or above `floor`, as sorted (chunk number, bitmap)
        pairs.
        """
        found = []
        for chunk in sorted(self.chunks):
            bits = self.chunks[chunk]
            below = floor - (chunk << CHUNK_BITS)
            if below > 0:
                bits = 0 if below >= CHUNK_ORDINALS else bits >> below << below
            if bits:
                found.append((chunk, bits))
        return found


class Cursor:
    """The message offsets (ordinals) that one subscription has acknowledged.

    `floor` is the first unacknowledged offset. Only `reset` can lower it. The offsets in the
    topic's `gaps` count as acknowledged, but have no bits.
    """

    __slots__ = ("_above", "_chunks", "_floor", "gaps")

    def __init__(self, floor: int = 0, gaps: Gaps = NO_GAPS) -> None:
        self.gaps = gaps
        self._floor = gaps.skip(floor)
        self._chunks: dict[int, int] = {}
        self._above = 0

    @property
    def floor(self) -> int:
        """The offset of the first unacknowledged message."""
        return self._floor

    @property
    def highest(self) -> int:
        """The highest acknowledged message offset, plus one."""
        chunks = self.chunks()
        if not chunks:
            return self.floor
        chunk, bits = chunks[-1]
        return (chunk << CHUNK_BITS) + bits.bit_length()

    @property
    def acknowledged_above_floor(self) -> int:
        return self._above

    @property
    def chunk_count(self) -> int:
        """Number of bitmaps in memory.

        Each bitmap costs about 600 bytes. Full bitmaps cost less, because they all share one
        object.
        """
        return len(self._chunks)

    def add_range(self, first: int, end: int) -> None:
        """Acknowledge the messages at offsets `first` to `end - 1`."""
        if first <= self._floor:
            self.advance(end)
            return
        for start, stop in self.gaps.outside(first, end):
            for chunk, bits in _range_pieces(start, stop):
                self._join(chunk, bits)

    def set_gaps(self, gaps: Gaps) -> None:
        """Pass a new gap, and forget the acknowledgements of the lost messages in it."""
        chunks, self.gaps = self.chunks(), gaps
        self.reset(self._floor)
        self.add_chunks(chunks)

    def add_mask(self, first: int, mask: int) -> None:
        """Acknowledge the message at offset `first + i` for every set bit i of `mask`."""
        below = self._floor - first
        if below > 0:
            mask = mask >> below
            first = self._floor
        for chunk, bits in _pieces(first, mask):
            self._join(chunk, bits)
        self._settle()

    def add_chunks(self, chunks: Iterable[tuple[int, int]]) -> None:
        """Acknowledge the messages given as (chunk number, bitmap) pairs.

        State records store acknowledgements in this format.
        """
        for chunk, bits in chunks:
            self.add_mask(chunk << CHUNK_BITS, bits)

    def advance(self, floor: int) -> None:
        """Acknowledge all messages before the offset `floor`, like a cumulative acknowledgement."""
        if floor <= self._floor:
            return
        last = floor >> CHUNK_BITS
        if self._chunks:
            passed = range(self._floor >> CHUNK_BITS, last)
            shorter = passed if len(passed) < len(self._chunks) else list(self._chunks)
            for chunk in [one for one in shorter if one < last and one in self._chunks]:
                self._above -= self._chunks.pop(chunk).bit_count()
            kept = self._chunks.get(last, 0)
            cut = kept >> (floor & CHUNK_MASK) << (floor & CHUNK_MASK)
            self._above -= kept.bit_count() - cut.bit_count()
            self._put(last, cut)
        self._floor = floor
        self._settle()

    def reset(self, floor: int) -> None:
        """Move the cursor to the message offset `floor`, as in a seek.

        All earlier messages become acknowledged, and all messages from `floor` on become
        unacknowledged.
        """
        self._floor = self.gaps.skip(floor)
        self._chunks.clear()
        self._above = 0

    def mask(self, first: int, count: int) -> int:
        """Return a bitmask of the acknowledged messages at offsets `first` to `first + count
        - 1`.
        """
        below = self._floor - first
        if below >= count:
            return (1 << count) - 1
        found = (1 << below) - 1 if below > 0 else 0
        if self.gaps.ranges:
            found |= self.gaps.mask(first, count)
        if not self._above:
            return found
        end = first + count
        for chunk in range(first >> CHUNK_BITS, ((end - 1) >> CHUNK_BITS) + 1):
            bits = self._chunks.get(chunk)
            if bits:
                shift = (chunk << CHUNK_BITS) - first
                found |= bits << shift if shift >= 0 else bits >> -shift
        return found & ((1 << count) - 1)

    def unacknowledged_below(self, end: int) -> int:
        """Return the number of unacknowledged messages before the offset `end`."""
        if end <= self._floor:
            return 0
        acknowledged = sum(bits.bit_count() for _, bits in self.chunks_below(end))
        return self.gaps.count(self._floor, end) - acknowledged

    def unacknowledged_runs(self, first: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield ascending ranges of the unacknowledged offsets between two. They may span gaps."""
        at = max(first, self._floor)
        within = range(at >> CHUNK_BITS, (end - 1 >> CHUNK_BITS) + 1)
        shorter = within if len(within) < len(self._chunks) else sorted(self._chunks)
        for chunk in (one for one in shorter if one in within and one in self._chunks):
            for start, stop in runs_of(chunk << CHUNK_BITS, self._chunks[chunk] if at < end else 0):
                if at < min(start, end):
                    yield at, min(start, end)
                if (at := max(at, stop)) >= end:
                    return
        if at < end:
            yield at, end

    def chunks(self) -> list[tuple[int, int]]:
        """Return the acknowledgements beyond the first unacknowledged message.

        The result is a sorted list of (chunk number, bitmap) pairs.
        """
        return sorted(self._chunks.items())

    def chunks_below(self, end: int) -> list[tuple[int, int]]:
        """Like `chunks`, but unsorted, and only for the messages before the offset `end`."""
        return [
            (chunk, bits & full_mask(min(length, CHUNK_ORDINALS)))
            for chunk, bits in self._chunks.items()
            if (length := end - (chunk << CHUNK_BITS)) > 0
        ]

    def _join(self, chunk: int, bits: int) -> None:
        if self.gaps.ranges:
            bits &= ~self.gaps.mask(chunk << CHUNK_BITS, CHUNK_ORDINALS)
        old = self._chunks.get(chunk, 0)
        new = old | bits
        if new != old:
            self._above += new.bit_count() - old.bit_count()
            self._put(chunk, new)

    def _put(self, chunk: int, bits: int) -> None:
        if not bits:
            self._chunks.pop(chunk, None)
        elif bits == FULL_CHUNK:
            self._chunks[chunk] = FULL_CHUNK  # all full chunks share one object
        else:
            self._chunks[chunk] = bits

    def _settle(self) -> None:
        """Advance `floor` to the offset of the first unacknowledged message."""
        while True:
            if self.gaps.ranges:
                self._floor = self.gaps.skip(self._floor)
            chunk, offset = self._floor >> CHUNK_BITS, self._floor & CHUNK_MASK
            bits = self._chunks.get(chunk)
            if not bits or not bits >> offset & 1:
                return
            shifted = bits >> offset
            run = (shifted ^ (shifted + 1)).bit_length() - 1
            self._floor += run
            self._above -= run
            offset += run
            self._put(chunk, bits >> offset << offset if offset < CHUNK_ORDINALS else 0)
