"""The arithmetic of skipped offsets, compared with a list of the offsets that exist."""

from itertools import product

import pytest

from broker.topic.state.cursor import CHUNK_ORDINALS, Cursor
from broker.topic.subscriptions.backlog import ordinal_after_unacknowledged
from magnetar.errors import InvalidFrame
from metadata.gaps import ORDINALS_FROM_MS, Gaps, ordinal_after_restore
from metadata.records import RecordCodec
from metadata.restorations import IDS_PER_MS, first_id_after_restore

NOW_MS = 1_800_000_000_000
FAR = 1 << 50


@pytest.mark.parametrize("ranges", [(), ((0, 3),), ((2, 5), (6, 9))])
def test_counting_and_moving_omit_the_gaps(ranges):
    gaps = Gaps(ranges)
    used = [one for one in range(40) if not any(first <= one < end for first, end in ranges)]

    for first, end in product(range(12), repeat=2):
        inside = [one for one in used if first <= one < end]
        assert [one for part in gaps.outside(first, end) for one in range(*part)] == inside
        assert gaps.count(first, end) == len(inside)
        assert gaps.moved(first, end) == [one for one in used if one >= first][end]
        assert gaps.mask(first, end) == sum(1 << n for n in range(end) if first + n not in used)
    for ordinal in range(12):
        assert gaps.skip(ordinal) == min(one for one in used if one >= ordinal)
        assert gaps.end_before(ordinal) == max([0, *(one + 1 for one in used if one < ordinal)])


@pytest.mark.parametrize(
    ("first", "expected"), [(0, ((0, 9),)), (2, ((2, 9),)), (5, ((2, 9),)), (6, ((2, 5), (6, 9)))]
)
def test_gaps_without_a_message_between_them_are_joined(first, expected):
    assert Gaps(((2, 5),)).added(first, 9, 1, 1).ranges == expected


@pytest.mark.parametrize("ranges", [[[3, 3]], [[0, 5], [5, 9]], [[1]], [["1", 2]]])
def test_malformed_gaps_are_refused(ranges):
    with pytest.raises(InvalidFrame):
        RecordCodec("gaps", Gaps).from_fields(
            {"ranges": ranges, "restored_below": 1, "restored_ms": 1}
        )


def test_a_later_restore_of_a_restored_cluster_continues_higher():
    ordinal, ledger_id = ordinal_after_restore(5, NOW_MS), first_id_after_restore(5, NOW_MS)

    for later_ms in (NOW_MS + 1_000, NOW_MS + 2_000):
        assert ordinal_after_restore(ordinal + 9, later_ms) == ordinal_after_restore(0, later_ms)
        assert first_id_after_restore(ledger_id + 9, later_ms) == later_ms * IDS_PER_MS
    assert 5 < ordinal < 1 << 53


def test_a_clock_that_is_behind_still_skips():
    assert ordinal_after_restore(FAR, ORDINALS_FROM_MS) > FAR + 10**9
    assert first_id_after_restore(NOW_MS * IDS_PER_MS, 0) > NOW_MS * IDS_PER_MS + 10**4


def test_a_cursor_forgets_lost_messages_and_passes_the_gap():
    cursor = Cursor()
    cursor.add_range(2, 2 * CHUNK_ORDINALS)
    cursor.set_gaps(Gaps(((3, FAR),)))
    assert (cursor.floor, cursor.acknowledged_above_floor) == (0, 1)
    assert ordinal_after_unacknowledged(cursor, 3) == FAR + 1

    cursor.add_range(1, FAR + 2)
    assert (cursor.floor, cursor.acknowledged_above_floor) == (0, 4)
    assert ordinal_after_unacknowledged(cursor, 2) == FAR + 3

    cursor.add_range(0, 1)
    assert (cursor.floor, cursor.chunk_count) == (FAR + 2, 0)
