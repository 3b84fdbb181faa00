"""The scan of Kafka's records, which checks equal layouts by columns, agrees with parsing."""

from collections.abc import Callable, Sequence
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from magnetar.entry import kafka
from magnetar.errors import InvalidFrame

Headers = Sequence[tuple[bytes, bytes | None]]


def varint(number: int, width: int = 1) -> bytes:
    """Encode a number in at least `width` bytes."""
    value = number << 1 ^ number >> 63
    width = max(width, (value.bit_length() + 6) // 7)
    return bytes(value >> 7 * at & 0x7F | 0x80 * (at + 1 < width) for at in range(width))


def sized(field: bytes | None) -> bytes:
    return varint(-1) if field is None else varint(len(field)) + field


def record(
    offset: int,
    delta_ms: int = 0,
    key: bytes | None = None,
    value: bytes | None = b"value",
    headers: Headers = (),
    width: int = 1,
) -> bytes:
    fields = [b"\0", varint(delta_ms, width), varint(offset, width), sized(key), sized(value)]
    fields += [varint(len(headers)), *(sized(name) + sized(text) for name, text in headers)]
    return sized(b"".join(fields))


def parsed_summary(content: bytes, header: kafka.BatchHeader) -> tuple[int, bool]:
    parsed = kafka.records_of(content, header)
    return max(one[0] for one in parsed), None not in [one[1] for one in parsed]


def assert_agreement(content: bytes, count: int) -> None:
    header = kafka.BatchHeader(last_offset_delta=count - 1, records=count)

    def verdict(summarize: Callable[[bytes, kafka.BatchHeader], object]) -> object:
        try:
            return summarize(content, header)
        except InvalidFrame as error:
            return str(error)

    assert verdict(kafka.summary_of) == verdict(parsed_summary)


fields = st.none() | st.sampled_from([0, 1, 2, 63, 64, 100]).map(bytes)
deltas = st.sampled_from([[0], [0, 1, 63], [5, -3, -64], [64, 127, 128, 8_191], [63, 64], [10**6]])
RUN = st.tuples(
    st.sampled_from([1, 24, 25, 26, 70]),
    deltas,
    fields,
    fields,
    st.lists(st.tuples(st.just(b"name"), fields), max_size=2),
    st.sampled_from([1, 1, 2, 3, 4]),
)


@pytest.mark.extended
@given(st.lists(RUN, min_size=1, max_size=3), st.randoms(use_true_random=True), st.data())
def test_runs_of_equal_layouts_get_the_verdict_of_parsing_also_if_damaged(runs, random, data):
    records: list[bytes] = []
    for length, choices, *layout in runs:
        for _ in range(length):
            records.append(record(len(records), random.choice(choices), *layout))
    places = st.integers(0, len(records) - 1)
    changes = st.tuples(places, st.integers(-14, 14), st.integers(1, 255))
    for index, at, mask in data.draw(st.lists(changes, max_size=2)):
        damaged = bytearray(records[index])
        damaged[at % len(damaged)] ^= mask
        records[index] = bytes(damaged)
    content = b"".join(records)
    cut_bytes, miscount = data.draw(st.sampled_from([(0, 0)] * 5 + [(1, 0), (0, 1), (0, -1)]))

    assert_agreement(content[: len(content) - cut_bytes], len(records) + miscount)


@pytest.mark.parametrize("width", [1, 2])
def test_no_damaged_byte_of_a_repeated_record_escapes(width):
    records = [record(n, n % 3, b"k", b"v", [(b"n", b"h")], width) for n in range(27)]
    for index in (1, 26):
        start = index * len(records[0])
        for at in range(start, start + len(records[0])):
            for mask in (0x01, 0x02, 0x40, 0x80):
                damaged = bytearray(b"".join(records))
                damaged[at] ^= mask
                assert_agreement(bytes(damaged), len(records))


@pytest.mark.extended
def test_offsets_of_every_width_are_checked_by_columns():
    count = 17_000
    records = [record(offset, offset // 100) for offset in range(count)]
    skipped = []

    def counted(*arguments):
        skipped.append((found := repeats(*arguments))[0])
        return found

    repeats = kafka._repeats
    with patch.object(kafka, "_repeats", counted):
        assert_agreement(b"".join(records), count)

    assert 16_300 < sum(skipped) < 16_384
    for offset in (63, 64, 8_191, 8_192, 16_383, 16_384):
        wrong = record(offset ^ 1, offset // 100)
        assert_agreement(b"".join([*records[:offset], wrong, *records[offset + 1 :]]), count)


def test_the_headers_of_repeated_records_count_towards_the_limit():
    content = b"".join(record(offset, headers=[(b"", None)] * 2) for offset in range(50))

    assert kafka._scan(content, 50) == (0, False)
    with patch.object(kafka, "MAX_PROPERTIES", 99):
        assert kafka._scan(content, 50) is None
