"""Encodes a set of stream ids as pairs of numbers: how many ids to skip, and how many to take."""

from collections.abc import Iterable, Sequence

from magnetar.errors import InvalidFrame


def runs_of(stream_ids: Iterable[int]) -> list[int]:
    runs: list[int] = []
    end = 0
    for stream_id in sorted(stream_ids):
        if stream_id == end and runs:
            runs[-1] += 1
        else:
            runs += (stream_id - end, 1)
        end = stream_id + 1
    return runs


def ids_in(runs: Sequence[int], max_count: int) -> list[int]:
    """Return the stream ids. Raises InvalidFrame beyond `max_count` of them."""
    if len(runs) % 2 or sum(runs[1::2]) > max_count:
        raise InvalidFrame(
            f"invalid runs of stream ids: {len(runs):,} numbers for {sum(runs[1::2]):,} streams;"
            " send pairs of numbers, for no more streams than a call may have"
        )
    stream_ids: list[int] = []
    end = 0
    for skipped, count in zip(runs[::2], runs[1::2], strict=True):
        end += skipped + count
        stream_ids += range(end - count, end)
    return stream_ids
