"""The map between local numbers and origin ids, and the watermarks."""

from random import Random

from broker.topic.state.cursor import OrdinalBitmap
from broker.topic.state.origin_map import (
    OriginLedger,
    OriginMap,
    OriginRun,
    key_of,
    place_of,
    schedule_key,
    schedule_number,
)
from broker.topic.state.replication_state import Watermarks
from magnetar.entry import SchedulePlace

EAST, WEST = OriginLedger("east/1", 7), OriginLedger("west/1", 7)


def test_the_map_translates_both_ways_also_after_it_forgot_some() -> None:
    pieces = [(ledger, number) for ledger in (EAST, WEST) for number in range(0, 90, 3)]
    chance = Random(1)
    pieces.sort(key=lambda piece: piece[1] + chance.randrange(12))
    origins = OriginMap()
    for at, (ledger, number) in enumerate(pieces):
        origins.add(OriginRun(3 * at, 3, ledger, number))
        origins.add(OriginRun(3 * at, 3, ledger, number))

    origins.forget_oldest(10)

    assert origins.first >= 30
    for at, (ledger, number) in enumerate(pieces):
        expected = [OriginRun(3 * at + 1, 2, ledger, number + 1)] * (3 * at >= origins.first)
        assert [*origins.between(3 * at + 1, 3 * at + 3)] == expected
        assert [*origins.find(ledger, number + 1, 2)] == expected


def test_a_run_does_not_span_messages_that_arrived_before_it() -> None:
    """The sender leaves out a cancelled message, and includes it when it sends the batch again."""
    origins, second_entry = OriginMap(), schedule_number(1)
    runs = [
        OriginRun(schedule_key(1, 0), 3, EAST, 1),
        OriginRun(schedule_key(2, 0), 1, EAST, 0),
        OriginRun(schedule_key(2, second_entry), 1, EAST, second_entry),
    ]

    for run in runs:
        origins.add(run)

    assert [[*origins.find(EAST, run.number, run.length)] for run in runs] == [
        [run] for run in runs
    ]


def test_one_publishing_cluster_takes_one_run() -> None:
    origins = OriginMap()

    for first in range(0, 1_000, 10):
        origins.add(OriginRun(first, 10, EAST, 500 + first))

    assert origins.runs == [OriginRun(0, 1_000, EAST, 500)]


def test_ordinals_that_start_again_are_new_in_a_later_ledger_or_another_origin() -> None:
    watermarks = Watermarks([(EAST, 100)])

    assert watermarks.passed(EAST, 97, 5) == 3
    assert watermarks.passed(EAST._replace(ledger_id=6), 200, 5) == 5
    assert watermarks.passed(EAST._replace(ledger_id=7 + 2**32), 0, 5) == 0
    assert watermarks.passed(OriginLedger("east/2", 0), 0, 5) == 0


def test_a_schedule_key_holds_the_highest_ids() -> None:
    place = SchedulePlace(2**63 - 1, 2**32 - 1, 2**20 - 1)

    assert place_of(key_of(place)) == place


def test_held_acknowledgements_are_taken_across_chunks() -> None:
    held = OrdinalBitmap()
    held.add_mask(8_190, 0b101101)

    assert held.take(8_191, 4) == 0b0110
    assert held.take(8_190, 6) == 0b100001
    assert not held.chunks
