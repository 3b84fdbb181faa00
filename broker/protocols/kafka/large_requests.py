"""Reads a produce request that exceeds `kafka.max_request_bytes`, with bounded memory.

Its batches are kept as long as they fit the limit together. Of the others, only the header is kept,
so that the producer gets an error for each and keeps its connection.
"""

import struct
from collections.abc import Awaitable, Callable
from typing import Final

from broker.api.refusal import Refusal
from broker.protocols.kafka.apis import PRODUCE, REQUEST_HEADER, Header
from broker.protocols.kafka.codec import MAX_ITEMS, MAX_TEXT_BYTES
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages.records import ProducePartition, ProduceRequest, ProduceTopic
from magnetar.entry import kafka
from magnetar.errors import InvalidFrame, MagnetarError, MessageTooLarge

SKIP_BYTES: Final = 256 << 10
PRODUCE_KEY: Final = PRODUCE.key.to_bytes(2, "big")

_INT16: Final = struct.Struct(">h")
_INT32: Final = struct.Struct(">i")


class SkippedBatch(bytes):
    """The header of a batch whose records were not read, and the error that it gets."""

    error: MagnetarError

    @property
    def header(self) -> kafka.BatchHeader:
        return kafka.BatchHeader._make(kafka.HEADER.unpack(self))


class LargeRequest:
    """A frame of `size_bytes`. `read` returns exactly as many of its next bytes as it is asked."""

    def __init__(
        self, read: Callable[[int], Awaitable[bytes]], size_bytes: int, max_bytes: int
    ) -> None:
        self._read = read
        self._unread_bytes = size_bytes
        self._max_bytes = self._free_bytes = self._free_text_bytes = max_bytes
        self._free_items = MAX_ITEMS
        self._is_flexible = False

    async def parse(self) -> tuple[Header, ProduceRequest]:
        """Read the whole frame. Raises InvalidFrame."""
        fixed = await self._take(REQUEST_HEADER.size)
        _, version, correlation_id, id_bytes = REQUEST_HEADER.unpack(fixed)
        if not PRODUCE.min_version <= version <= PRODUCE.max_version:
            raise InvalidFrame(f"unsupported produce request with version {version}")
        client_id = (await self._take(max(id_bytes, 0))).decode(errors="ignore")
        header = Header(PRODUCE, version, correlation_id, client_id)
        self._is_flexible = header.is_flexible
        await self._skip_tags()
        transactional_id = await self._text() if version >= 3 else None
        acks, timeout_ms = await self._number(_INT16), await self._number(_INT32)
        topics = [await self._topic() for _ in self._items(await self._length(_INT32))]
        await self._skip(self._unread_bytes)
        return header, ProduceRequest(transactional_id, acks, timeout_ms, topics)

    async def _topic(self) -> ProduceTopic:
        name, partitions = await self._text() or "", []
        for _ in self._items(await self._length(_INT32)):
            partitions.append(ProducePartition(await self._number(_INT32), await self._batch()))
            await self._skip_tags()
        await self._skip_tags()
        return ProduceTopic(name, partitions)

    async def _batch(self) -> bytes:
        size_bytes = max(await self._length(_INT32), 0)
        if size_bytes <= max(self._free_bytes, kafka.HEADER.size):
            self._free_bytes -= size_bytes
            return await self._take(size_bytes)
        batch = SkippedBatch(await self._take(kafka.HEADER.size))
        await self._skip(size_bytes - len(batch))
        limit = f"the limit is {self._max_bytes:,} (setting kafka.max_request_bytes)"
        if size_bytes > self._max_bytes:
            batch.error = MessageTooLarge(f"the batch has {size_bytes:,} bytes; {limit}")
        else:
            batch.error = Refusal(
                KafkaCode.REQUEST_TIMED_OUT, f"the request has too many bytes; {limit}; try again"
            )
        return batch

    async def _text(self) -> str | None:
        if (size_bytes := await self._length(_INT16)) < 0:
            return None
        self._free_text_bytes -= size_bytes
        if size_bytes > MAX_TEXT_BYTES or self._free_text_bytes < 0:
            raise InvalidFrame("invalid produce request: its names are too long")
        return (await self._take(size_bytes)).decode(errors="replace")

    def _items(self, count: int) -> range:
        self._free_items -= max(count, 0)
        if self._free_items < 0:
            raise InvalidFrame(f"invalid produce request: it has more than {MAX_ITEMS:,} items")
        return range(count)

    async def _skip_tags(self) -> None:
        for _ in self._items(await self._varint() if self._is_flexible else 0):
            await self._varint()
            await self._skip(await self._varint())

    async def _length(self, layout: struct.Struct) -> int:
        return await self._varint() - 1 if self._is_flexible else await self._number(layout)

    async def _number(self, layout: struct.Struct) -> int:
        return int(layout.unpack(await self._take(layout.size))[0])

    async def _varint(self) -> int:
        value = 0
        for shift in (0, 7, 14, 21, 28):
            (byte,) = await self._take(1)
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise InvalidFrame("invalid produce request: a varint has more than five bytes")

    async def _skip(self, size_bytes: int) -> None:
        for left_bytes in range(size_bytes, 0, -SKIP_BYTES):
            await self._take(min(left_bytes, SKIP_BYTES))

    async def _take(self, size_bytes: int) -> bytes:
        self._unread_bytes -= size_bytes
        if self._unread_bytes < 0:
            raise InvalidFrame("invalid produce request: it is truncated")
        return await self._read(size_bytes)
