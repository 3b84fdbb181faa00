"""A subscription's history explains each message that its cursor has passed, also after a crash."""

from random import Random

import pytest

from broker.topic.state.cursor import CHUNK_ORDINALS
from broker.topic.state.progress import Progress
from broker.topic.state.skip_history import MAX_RANGES, Cause, MessagesPassed
from metadata.gaps import NO_GAPS
from tests.broker.records import decode, encode

START = CHUNK_ORDINALS - 20
ORDINALS = range(START - 2, START + 40)


def created(floor: int = START) -> Progress:
    return Progress("s", floor, NO_GAPS, durable=True, owner_epoch=1)


def loaded(records: list, floor: int = START) -> Progress:
    progress = created(floor)
    for record in records:
        progress.restore(decode(encode(record)))
    progress.loaded(1 << 20)
    return progress


def written(progress: Progress) -> list:
    return [*progress.take_failures(), progress.take_acknowledged().record]


def causes(progress: Progress, ordinals=ORDINALS) -> dict[int, Cause | None]:
    return {x: progress.passed.cause_of(x) for x in ordinals if progress.cursor.mask(x, 1)}


@pytest.mark.parametrize("seed", range(20))
def test_the_history_agrees_with_a_model_wherever_a_crash_cuts_its_records(seed: int) -> None:
    random, progress = Random(seed), created()
    model: dict[int, Cause | None] = dict.fromkeys(ORDINALS[:2], Cause.BEFORE_START)
    records = progress.take_passed()
    for _ in range(25):
        before, at, step = {**model}, random.choice(ORDINALS[:-4]), random.randrange(4)
        mask = random.randrange(1, 16)
        some = [at + bit for bit in range(4) if mask >> bit & 1]
        new = []
        if step == 0:
            progress.acknowledge(at, mask)
            model = dict.fromkeys(some) | model
        elif step == 1:
            progress.passing_mask(at, mask, Cause.EXPIRED)
            progress.acknowledge(at, mask)
            model = dict.fromkeys(some, Cause.EXPIRED) | model
        elif step == 2:
            progress.passing(0, at, Cause.SKIPPED)
            progress.acknowledge_below(at)
            model = dict.fromkeys(range(ORDINALS[0], at), Cause.SKIPPED) | model
        else:
            new = progress.seek(at)
            model = {x: model.get(x, Cause.RESET) for x in range(ORDINALS[0], at)}
        new += written(progress)
        assert causes(progress) == model
        assert causes(loaded(progress.snapshot(), progress.start)) == model
        cut = random.randint(0, len(new))
        progress = loaded(records := [*records, *new[:cut]])
        assert causes(progress) in (before, model)
        model = causes(progress)


def test_the_oldest_ranges_become_unknown() -> None:
    progress = created(0)
    for ordinal in range(0, 4 * MAX_RANGES, 2):
        progress.passing_mask(ordinal, 1, Cause.EXPIRED)
        progress.acknowledge(ordinal, 0b11)

    assert len(progress.passed.ranges) == MAX_RANGES
    end = 4 * MAX_RANGES
    found = [*causes(progress, (0, 1, end - 2, end - 1)).values()]
    assert found == [Cause.UNKNOWN, Cause.UNKNOWN, Cause.EXPIRED, None]


def test_a_cursor_of_an_older_release_is_unknown_until_where_it_was() -> None:
    old = created(0)
    old.acknowledge(0, 0b1011)
    progress = loaded([one for one in old.snapshot() if not isinstance(one, MessagesPassed)], 0)
    progress.acknowledge(4, 1)

    assert [*causes(progress, (0, 3, 4)).values()] == [Cause.UNKNOWN, Cause.UNKNOWN, None]


def test_an_ordinary_acknowledgement_writes_no_history() -> None:
    progress = created()
    progress.take_passed()
    progress.acknowledge(START, 0b101)

    assert len(written(progress)) == 1
