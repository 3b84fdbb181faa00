"""Compression of payload sections.

The libraries are required, but each is imported on first use, so that the SDK starts faster.
"""

import zlib
from collections.abc import Callable
from typing import Any

from magnetar.entry.layout import MAX_UNCOMPRESSED_BYTES, Codec
from magnetar.errors import InvalidFrame, NotSupported

ZSTD_LEVEL = 3
LZ4_MAX_RATIO = 256
"""The most output bytes that LZ4 can produce from one input byte."""

XERIAL_MAGIC = b"\x82SNAPPY\0"
XERIAL_HEADER_BYTES = 16
MAX_XERIAL_BLOCKS = 1 << 16
READ_BYTES = 1 << 20

Decompress = Callable[[memoryview, int], bytes]
"""Decompresses the bytes, allocating little more than the given size. Raises InvalidFrame."""


def _library(name: str) -> Any:
    from importlib import import_module

    try:
        return import_module(name)
    except ImportError as error:
        package = name.partition(".")[0]
        raise NotSupported(
            f"the compression library {package} is not installed; run `pip install {package}`"
        ) from error


def compress(payload: bytes, codec: Codec) -> bytes:
    """Compress a payload section. Raises NotSupported if the codec's library is missing."""
    if codec is Codec.LZ4:
        return bytes(_library("lz4.block").compress(payload, store_size=False))
    if codec is Codec.ZSTD:
        return bytes(_library("zstandard").ZstdCompressor(level=ZSTD_LEVEL).compress(payload))
    return payload


def decompress(stored: memoryview, codec: Codec, uncompressed_bytes: int) -> bytes:
    """Decompress a payload section, allocating at most `uncompressed_bytes`.

    Raises InvalidFrame unless the result has exactly that size.
    """
    if codec is Codec.NONE:
        return bytes(stored)
    method = lz4_block if codec is Codec.LZ4 else zstd_frame
    return decompress_exactly(method, stored, uncompressed_bytes)


def decompress_exactly(method: Decompress, stored: memoryview, uncompressed_bytes: int) -> bytes:
    """Decompress with this method. Raises InvalidFrame unless the result has exactly this size."""
    if uncompressed_bytes > MAX_UNCOMPRESSED_BYTES:
        raise InvalidFrame(
            f"payload section too large: {uncompressed_bytes} bytes, the limit is"
            f" {MAX_UNCOMPRESSED_BYTES}"
        )
    content = method(stored, uncompressed_bytes)
    if len(content) != uncompressed_bytes:
        raise InvalidFrame(
            f"invalid payload section: expected {uncompressed_bytes} bytes after decompression, got"
            f" {len(content)}"
        )
    return content


def lz4_block(stored: memoryview, uncompressed_bytes: int) -> bytes:
    block = _library("lz4.block")
    if not uncompressed_bytes:  # the library would look for a size in the data
        return b""
    if uncompressed_bytes > (len(stored) + 1) * LZ4_MAX_RATIO:
        raise InvalidFrame(
            "invalid payload section: the batch header claims an uncompressed size that so little"
            " LZ4 data cannot produce"
        )
    try:
        return bytes(block.decompress(stored, uncompressed_size=uncompressed_bytes))
    except (block.LZ4BlockError, ValueError) as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def zstd_frame(stored: memoryview, uncompressed_bytes: int) -> bytes:
    if not stored:  # Go's library writes no frame for empty input
        return b""
    zstandard = _library("zstandard")
    try:
        # The library prefers the frame's size to `max_output_size`, so check that size first.
        stated_bytes = zstandard.get_frame_parameters(stored).content_size
        if stated_bytes not in (uncompressed_bytes, zstandard.CONTENTSIZE_UNKNOWN):
            raise InvalidFrame(
                "invalid payload section: the zstd frame and the batch header state different"
                " uncompressed sizes"
            )
        decompressor = zstandard.ZstdDecompressor(max_window_size=MAX_UNCOMPRESSED_BYTES)
        return bytes(decompressor.decompress(stored, max_output_size=uncompressed_bytes))
    except (zstandard.ZstdError, ValueError, MemoryError) as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def zlib_stream(stored: memoryview, uncompressed_bytes: int) -> bytes:
    try:
        return zlib.decompressobj().decompress(stored, uncompressed_bytes + 1)
    except zlib.error as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def snappy_block(stored: memoryview, uncompressed_bytes: int) -> bytes:
    cramjam = _library("cramjam")
    try:
        if cramjam.snappy.decompress_raw_len(stored) != uncompressed_bytes:
            raise InvalidFrame(
                "invalid payload section: the Snappy block and the batch header state different"
                " uncompressed sizes"
            )
        return bytes(cramjam.snappy.decompress_raw(stored))
    except cramjam.DecompressionError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


# --- data whose size is not known before it is decompressed


class ExpandsTooFar(InvalidFrame):
    """The data has more than `MAX_UNCOMPRESSED_BYTES` once it is decompressed."""


def _too_large() -> ExpandsTooFar:
    return ExpandsTooFar(
        f"the batch is too large: it has more than {MAX_UNCOMPRESSED_BYTES:,} bytes before"
        " compression"
    )


def _whole(content: bytes, is_complete: bool) -> bytes:
    if len(content) > MAX_UNCOMPRESSED_BYTES:
        raise _too_large()
    if not is_complete:
        raise _incomplete()
    return content


def _incomplete() -> InvalidFrame:
    return InvalidFrame("cannot decompress the payload section: it is cut off or malformed")


def gzip_stream(stored: memoryview) -> bytes:
    stream = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        content = stream.decompress(stored, MAX_UNCOMPRESSED_BYTES + 1)
    except zlib.error as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
    return _whole(content, stream.eof and not stream.unused_data)


def lz4_frame(stored: memoryview) -> bytes:
    stream = _library("lz4.frame").LZ4FrameDecompressor()
    max_bytes = min((len(stored) + 1) * LZ4_MAX_RATIO, MAX_UNCOMPRESSED_BYTES + 1)
    try:
        content = stream.decompress(stored, max_bytes)
    except RuntimeError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
    return _whole(content, stream.eof and not stream.unused_data)


def zstd_stream(stored: memoryview) -> bytes:
    zstandard, parts = _library("zstandard"), list[bytes]()
    decompressor = zstandard.ZstdDecompressor(max_window_size=2 * MAX_UNCOMPRESSED_BYTES)
    try:
        reader = decompressor.stream_reader(stored, read_across_frames=True)
        for _ in range(MAX_UNCOMPRESSED_BYTES // READ_BYTES + 1):
            parts.append(reader.read(READ_BYTES))
            if not parts[-1]:
                return b"".join(parts)
    except zstandard.ZstdError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
    raise _too_large()


def snappy_stream(stored: memoryview) -> bytes:
    """Decompress one raw block, or the blocks that Java's library xerial has framed."""
    blocks = [stored]
    if stored[: len(XERIAL_MAGIC)] == XERIAL_MAGIC:
        blocks, at = [], XERIAL_HEADER_BYTES
        while at < len(stored) and len(blocks) < MAX_XERIAL_BLOCKS:
            start, at = at + 4, at + 4 + int.from_bytes(stored[at : at + 4], "big")
            blocks.append(stored[start:at])
        if at != len(stored):
            raise _incomplete()
    cramjam = _library("cramjam")
    try:
        if sum(map(cramjam.snappy.decompress_raw_len, blocks)) > MAX_UNCOMPRESSED_BYTES:
            raise _too_large()
        return b"".join(map(cramjam.snappy.decompress_raw, blocks))
    except cramjam.DecompressionError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
