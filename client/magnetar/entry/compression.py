"""Compresses payload sections. Each library is imported at its first use, for a faster start."""

import zlib
from collections.abc import Callable
from typing import Any

from magnetar.entry.layout import MAX_UNCOMPRESSED_BYTES, Codec
from magnetar.errors import InvalidFrame, NotSupported

ZSTD_LEVEL = 3
ZSTD_WINDOW_LOG = MAX_UNCOMPRESSED_BYTES.bit_length() - 1
"""The exponent of the largest window. A frame of Kafka may have twice that window."""
LZ4_MAX_RATIO = 256
"""The most output bytes that LZ4 can produce from one input byte."""

XERIAL_MAGIC = b"\x82SNAPPY\0"
XERIAL_HEADER_BYTES = 16
MAX_BLOCKS = 1 << 16
MAX_ZSTD_FRAMES = 1 << 12
"""Clients write one frame for a batch, and each further one needs a new decompressor."""
_LZ4_BLOCK_CHECKSUMS, _LZ4_CONTENT_SIZE, _LZ4_CONTENT_CHECKSUM = 0x10, 0x08, 0x04
_LZ4_BLOCK_BYTES = 0x7FFF_FFFF

Decompress = Callable[[memoryview, int], bytes]
"""Decompresses the bytes, allocating little more than the given size. Raises InvalidFrame."""


def _cramjam() -> Any:
    import cramjam

    return cramjam


def _zstd() -> Any:
    try:
        from compression import zstd
    except ImportError as error:
        raise NotSupported(
            "this Python was built without the module compression.zstd; install one that has it,"
            " or use another compression"
        ) from error
    return zstd


def compress(payload: bytes, codec: Codec) -> bytes:
    """Compress a payload section. Raises NotSupported if this Python lacks the codec."""
    if codec is Codec.LZ4:
        return bytes(_cramjam().lz4.compress_block(payload, store_size=False))
    if codec is Codec.ZSTD:
        return zstd_compressed(payload, ZSTD_LEVEL)
    return payload


def zstd_compressed(content: bytes, level: int) -> bytes:
    return bytes(_zstd().compress(content, level))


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
    if not uncompressed_bytes:  # the library would look for a size in the data
        return b""
    if uncompressed_bytes > (len(stored) + 1) * LZ4_MAX_RATIO:
        raise InvalidFrame(
            "invalid payload section: the batch header claims an uncompressed size that so little"
            " LZ4 data cannot produce"
        )
    cramjam, content = _cramjam(), bytearray(uncompressed_bytes)
    try:
        if int.from_bytes(stored[:4], "little") == uncompressed_bytes:
            # Only this call refuses a block behind its size, which other clients cannot read.
            cramjam.lz4.decompress_block(stored, uncompressed_bytes)
        size_bytes = cramjam.lz4.decompress_block_into(stored, content, uncompressed_bytes)
    except cramjam.DecompressionError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
    return bytes(memoryview(content)[:size_bytes])


def zstd_frame(stored: memoryview, uncompressed_bytes: int) -> bytes:
    if not stored:  # Go's library writes no frame for empty input
        return b""
    content, is_complete = _zstd_content(stored, uncompressed_bytes, ZSTD_WINDOW_LOG)
    if len(content) <= uncompressed_bytes and not is_complete:
        raise _incomplete()
    return content


def _zstd_content(frame: memoryview, max_bytes: int, window_log: int) -> tuple[bytes, bool]:
    """Decompress one frame up to a byte beyond the limit. Also return whether it has ended."""
    zstd = _zstd()
    limits = {zstd.DecompressionParameter.window_log_max: window_log}
    stream = zstd.ZstdDecompressor(options=limits)
    try:
        return stream.decompress(frame, max_bytes + 1), stream.eof
    except zstd.ZstdError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def zlib_stream(stored: memoryview, uncompressed_bytes: int) -> bytes:
    try:
        return zlib.decompressobj().decompress(stored, uncompressed_bytes + 1)
    except zlib.error as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def snappy_block(stored: memoryview, uncompressed_bytes: int) -> bytes:
    cramjam = _cramjam()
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
    # The library would also read further frames, which Kafka's consumers do not.
    if _lz4_frame_bytes(stored) != len(stored):
        raise _incomplete()
    cramjam = _cramjam()
    try:
        return bytes(cramjam.lz4.decompress(stored, max_output_size=MAX_UNCOMPRESSED_BYTES))
    except cramjam.DecompressionError as error:
        if "max_output_size" in str(error):
            raise _too_large() from error
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error


def _lz4_frame_bytes(stored: memoryview) -> int:
    """Return the length of the first frame, according to its flags and the sizes of its blocks."""
    flags = int.from_bytes(stored[4:5])
    at = 7 + 8 * bool(flags & _LZ4_CONTENT_SIZE)
    checksum_bytes = 4 * bool(flags & _LZ4_BLOCK_CHECKSUMS)
    for _ in range(MAX_BLOCKS):
        if not (block := int.from_bytes(stored[at : at + 4], "little")):
            return at + 4 + 4 * bool(flags & _LZ4_CONTENT_CHECKSUM)
        at += 4 + (block & _LZ4_BLOCK_BYTES) + checksum_bytes
    raise _incomplete()


def zstd_stream(stored: memoryview) -> bytes:
    zstd, parts, left_bytes = _zstd(), list[bytes](), MAX_UNCOMPRESSED_BYTES
    while stored and len(parts) < MAX_ZSTD_FRAMES:
        try:
            frame_bytes = zstd.get_frame_size(stored)
        except zstd.ZstdError as error:
            raise _incomplete() from error
        content, _ = _zstd_content(stored[:frame_bytes], left_bytes, ZSTD_WINDOW_LOG + 1)
        if (left_bytes := left_bytes - len(content)) < 0:
            raise _too_large()
        parts.append(content)
        stored = stored[frame_bytes:]
    return _whole(b"".join(parts), is_complete=not stored)


def snappy_stream(stored: memoryview) -> bytes:
    """Decompress one raw block, or the blocks that Java's library xerial has framed."""
    blocks = [stored]
    if stored[: len(XERIAL_MAGIC)] == XERIAL_MAGIC:
        blocks, at = [], XERIAL_HEADER_BYTES
        while at < len(stored) and len(blocks) < MAX_BLOCKS:
            start, at = at + 4, at + 4 + int.from_bytes(stored[at : at + 4], "big")
            blocks.append(stored[start:at])
        if at != len(stored):
            raise _incomplete()
    cramjam = _cramjam()
    try:
        if sum(map(cramjam.snappy.decompress_raw_len, blocks)) > MAX_UNCOMPRESSED_BYTES:
            raise _too_large()
        return b"".join(map(cramjam.snappy.decompress_raw, blocks))
    except cramjam.DecompressionError as error:
        raise InvalidFrame(f"cannot decompress the payload section: {error}") from error
