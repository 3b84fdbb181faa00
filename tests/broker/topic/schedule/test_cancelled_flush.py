"""A write to the topic's record may succeed although its task was cancelled."""

import asyncio

from ledger.position import Position
from ledger.schedule_runs import Covered
from metadata.topics import TopicRepository
from tests.broker.world import world


async def test_a_run_that_a_cancelled_flush_has_completed_is_not_dropped(monkeypatch):
    async with world() as made:
        topic = await (await made.broker()).topic()
        runs, covered = topic.log.managed.schedule.runs, Covered(Position(1, 2), 3)
        finished, unfinished = await runs.begin(), await runs.begin()
        await finished.write(b"block")
        update, written = TopicRepository.update, asyncio.Event()

        async def unanswered(*arguments):
            await update(*arguments)
            written.set()
            await asyncio.Future()

        monkeypatch.setattr(TopicRepository, "update", unanswered)
        completing = asyncio.create_task(finished.complete((), covered))
        await written.wait()
        completing.cancel()
        await asyncio.wait([completing])
        monkeypatch.undo()
        unfinished.abandon("its attempt failed")

        await runs.drop_unfinished()

        assert runs.covered == covered
        assert [one.ledger_id for one in topic.log.managed.record.schedule_runs] == [
            finished.ledger_id
        ]
