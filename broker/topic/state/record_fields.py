"""Encodes the fields of state records: variable-length integers, strings and bitmaps."""

import zlib
from collections.abc import Sequence
from functools import lru_cache

from magnetar.errors import CorruptRecord
from magnetar.varint import varint

FORMAT_VERSION = 1
COMPRESS_FROM_BYTES = 48
MAX_BITMAP_BYTES = 1 << 16


@lru_cache(4_096)  # ledger ids are long, and a record repeats them
def _varint(value: int) -> bytes:
    if value < 0:
        raise ValueError(f"cannot write a negative number to a state record: {value}")
    return varint(value)


class Writer:
    """Builds one record in `out`, beginning with its version and kind."""

    __slots__ = ("out",)

    def __init__(self, kind: int) -> None:
        self.out = bytearray((FORMAT_VERSION, kind))

    def number(self, value: int) -> None:
        self.out += _varint(value)

    def numbers(self, values: Sequence[int]) -> None:
        """Write each value as `number` does, with one call for all."""
        self.out += b"".join(map(_varint, values))

    def blob(self, value: bytes) -> None:
        self.number(len(value))
        self.out += value

    def text(self, value: str) -> None:
        self.blob(value.encode())

    def values(self, *values: int | str | bytes) -> Writer:
        """Write numbers, texts and blobs, and return this writer."""
        out = self.out
        for value in values:
            if not value:
                out.append(0)
            elif not isinstance(value, int):
                self.blob(value.encode() if isinstance(value, str) else value)
            elif 0 <= value <= 0x7F:
                out.append(value)
            else:
                out += varint(value) if 0 < value < 1 << 21 else _varint(value)
        return self

    def ranges(self, ranges: Sequence[tuple[int, int]]) -> Writer:
        """Write ascending ranges, each as its distance from the previous one and its length."""
        self.number(len(ranges))
        before = 0
        for first, end in ranges:
            self.values(first - before, end - first)
            before = end
        return self

    def bitmap(self, bits: int) -> None:
        """Write a bitmap in little-endian order, compressed if that saves space.

        The lowest bit of the length prefix says whether the bitmap is compressed.
        """
        raw = bits.to_bytes((bits.bit_length() + 7) // 8, "little")
        if len(raw) >= COMPRESS_FROM_BYTES:
            packed = zlib.compress(raw, 1)
            if len(packed) < len(raw):
                self.number(len(packed) << 1 | 1)
                self.out += packed
                return
        self.number(len(raw) << 1)
        self.out += raw

    def bitmaps(self, numbered: Sequence[tuple[int, int]]) -> None:
        """Write a count, followed by that many (number, bitmap) pairs."""
        self.number(len(numbered))
        for number, bits in numbered:
            self.number(number)
            self.bitmap(bits)


class FieldReader:
    """Reads the fields of one record in order. Raises CorruptRecord if it is truncated."""

    __slots__ = ("at", "data")

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 2

    def number(self) -> int:
        value = shift = 0
        while True:
            if self.at >= len(self.data) or shift > 70:
                raise CorruptRecord("truncated or overlong number in a state record")
            byte = self.data[self.at]
            self.at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    def numbers(self, count: int) -> list[int]:
        """Read `count` numbers. This is faster than calling `number` repeatedly."""
        found: list[int] = []
        value = shift = 0
        if not count:
            return found
        for end, byte in enumerate(memoryview(self.data)[self.at :], self.at + 1):
            if byte < 0x80:
                found.append(value | byte << shift)
                if len(found) == count:
                    self.at = end
                    return found
                value = shift = 0
            elif shift < 70:
                value |= (byte & 0x7F) << shift
                shift += 7
            else:
                break
        raise CorruptRecord("truncated or overlong number in a state record")

    def blob(self) -> bytes:
        return self._take(self.number())

    def text(self) -> str:
        return self.blob().decode()

    def ranges(self) -> tuple[tuple[int, int], ...]:
        found, end = [], 0
        for _ in range(self.number()):
            first = end + self.number()
            found.append((first, end := first + self.number()))
        return tuple(found)

    def bitmap(self) -> int:
        length = self.number()
        raw = self._take(length >> 1)
        if length & 1:
            unpacker = zlib.decompressobj()
            raw = unpacker.decompress(raw, MAX_BITMAP_BYTES)
        return int.from_bytes(raw, "little")

    def _take(self, length: int) -> bytes:
        taken = self.data[self.at : self.at + length]
        if len(taken) != length:
            raise CorruptRecord("truncated state record")
        self.at += length
        return taken
