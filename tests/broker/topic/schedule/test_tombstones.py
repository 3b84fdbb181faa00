"""Tombstones of several runs as one stream."""

from broker.settings import BlockLimits
from broker.topic.schedule.runs.blocks import decode_tombstones
from broker.topic.schedule.runs.builder import RunBuilder
from broker.topic.schedule.runs.run import SortedRun
from broker.topic.schedule.tombstones import TombstoneStream
from magnetar.entry import ScheduleMark
from magnetar.ids import LedgerId


def test_what_fires_before_the_next_tombstone_does_not_wait_for_its_block() -> None:
    """That may not be loaded for a year."""
    builder = RunBuilder(BlockLimits(tombstones=2))
    blocks = [builder.add_tombstone(ScheduleMark(due_ms, due_ms)) for due_ms in (1, 2, 9_000)]
    passed = next(block for block in [*blocks, builder.end_tombstones()] if block is not None)
    run = SortedRun(LedgerId(1), 0, builder.footer()[0], ScheduleMark(5, 5))
    stream = TombstoneStream()
    stream.follow([run])
    before = stream.holds((10, 10))
    run.tombstones.loaded(0, decode_tombstones(passed))

    assert before is None and stream.holds((10, 10)) is False
    assert stream.holds((9_000, 9_000)) is None
