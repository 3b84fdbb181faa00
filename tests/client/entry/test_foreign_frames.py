"""The frames of other clients are read, and those that their consumers cannot read are refused."""

import itertools
import random

import lz4.block
import lz4.frame
import pytest
import zstandard

from magnetar.entry import compression
from magnetar.entry.compression import ExpandsTooFar, decompress, lz4_frame, zstd_stream
from magnetar.entry.layout import Codec
from magnetar.errors import InvalidFrame

CONTENT = random.Random(1).randbytes(70_000) + b"text " * 30_000
LZ4_OPTIONS = ("block_linked", "block_checksum", "content_checksum", "store_size")


@pytest.mark.parametrize("choices", [*itertools.product((False, True), repeat=len(LZ4_OPTIONS))])
def test_one_whole_lz4_frame_is_read_whatever_its_options(choices):
    frame = lz4.frame.compress(CONTENT, **dict(zip(LZ4_OPTIONS, choices, strict=True)))

    assert lz4_frame(memoryview(frame)) == CONTENT
    for wrong in (frame[:-1], frame[:-8], frame + b"\0", frame + frame):
        with pytest.raises(InvalidFrame):
            lz4_frame(memoryview(wrong))


def test_an_lz4_block_must_have_its_stated_size_and_no_size_before_it():
    block = lz4.block.compress(CONTENT, store_size=False)

    assert decompress(memoryview(block), Codec.LZ4, len(CONTENT)) == CONTENT
    for stored, more_bytes in ((block, 1), (block, -1), (lz4.block.compress(CONTENT), 0)):
        with pytest.raises(InvalidFrame):
            decompress(memoryview(stored), Codec.LZ4, len(CONTENT) + more_bytes)


def test_several_zstd_frames_are_read_unless_they_are_cut_off_or_too_many():
    frame, empty = zstandard.compress(CONTENT), zstandard.compress(b"")

    assert zstd_stream(memoryview(frame + empty + frame)) == CONTENT * 2
    for wrong in (frame[:-1], empty * (compression.MAX_ZSTD_FRAMES + 1)):
        with pytest.raises(InvalidFrame):
            zstd_stream(memoryview(wrong))


@pytest.mark.parametrize(
    ("compress", "read"), [(lz4.frame.compress, lz4_frame), (zstandard.compress, zstd_stream)]
)
def test_a_frame_expands_up_to_the_limit_and_no_further(monkeypatch, compress, read):
    monkeypatch.setattr(compression, "MAX_UNCOMPRESSED_BYTES", len(CONTENT))

    assert read(memoryview(compress(CONTENT))) == CONTENT
    with pytest.raises(ExpandsTooFar):
        read(memoryview(compress(CONTENT + b"x")))
