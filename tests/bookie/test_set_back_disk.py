"""A disk that was restored to an earlier state is detected at the next start (R17)."""

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from bookie.node import BookieNode
from bookie.record import LogPosition
from ledger.wire import Status
from magnetar.errors import DiskFailure
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.bookie_marks import BookieMarks
from metadata.cluster import initialize_cluster
from metadata.ledgers import LedgerRepository
from tests.bookie.harness import LIMITS, Harness, request
from tests.bookie.memory_disk import MemoryDisk
from tests.bookie.place import BOOKIE, SETTINGS, Place, add, status_of
from tests.sim.memory_index import MemoryIndex

LEDGER = 1
QUICK = replace(SETTINGS, mark_interval_s=0.005, admin_listen=None)


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    made = Place()
    await initialize_cluster(
        made.session, random_bytes=random.Random(1).randbytes, clock=SystemClock()
    )
    while await LedgerRepository(made.session).allocate() < LEDGER:
        pass
    yield made
    for node in made.nodes:
        await node.stop()
    await made.store.close()


async def fill(node: BookieNode, *entries: int) -> None:
    for entry in entries:
        assert await add(node, LEDGER, entry) is Status.OK


async def mark_reported(place: Place, node: BookieNode) -> None:
    """Until the metadata know all that is synced."""
    marks = BookieMarks(place.session, BOOKIE)
    async with asyncio.timeout(30):
        while (mark := await marks.read()) is None or (
            (mark.file, mark.offset) != node.storage.log.durable
        ):
            await asyncio.sleep(0.001)


async def kill(place: Place) -> None:
    """As SIGKILL: no last word, and what was synced stays."""
    node = place.nodes.pop()
    node.storage.kill()
    for task in node._tasks:
        task.cancel()
    assert node.server is not None
    await node.server.stop()
    place.disk = place.disk.crash()
    place.index = place.index.crash(0)


async def test_a_snapshot_of_a_running_bookie_is_in_limbo_and_serves_what_it_has(
    place: Place,
) -> None:
    node = await place.node(QUICK)
    await fill(node, 0, 1)
    snapshot, index = place.disk.crash(), place.index.crash(0)
    await fill(node, 2, 3)
    await mark_reported(place, node)
    await kill(place)
    place.disk, place.index = snapshot, index

    node = await place.node(QUICK)

    assert await status_of(node, LEDGER, 1) is Status.OK
    assert await status_of(node, LEDGER, 2) is Status.UNKNOWN
    assert await status_of(node, 0) is Status.UNKNOWN


async def test_a_snapshot_of_a_stopped_bookie_is_in_limbo_until_the_loss_is_accepted(
    place: Place,
) -> None:
    node = await place.node()
    await fill(node, 0)
    await place.nodes.pop().stop()
    snapshot, index = place.disk.crash(), place.index.crash(0)
    node = await place.node()
    await fill(node, 1)
    await place.nodes.pop().stop()
    place.disk, place.index = snapshot, index

    node = await place.node()
    assert await status_of(node, LEDGER, 1) is Status.UNKNOWN
    assert await node.storage.states.accept_loss("the newest disk burnt")
    await place.nodes.pop().stop()

    node = await place.node()
    assert await status_of(node, LEDGER, 1) is Status.NO_ENTRY
    assert node.storage.states.node_state.limbo_epoch == 1


async def test_power_cuts_are_no_reason_for_limbo(place: Place) -> None:
    chance = random.Random(5)
    for entry in range(0, 40, 4):
        node = await place.node(QUICK)
        await fill(node, entry, entry + 1)
        if chance.random() < 0.5:
            await mark_reported(place, node)
        place.disk.gate.clear()
        node.storage.add(request(entry + 2, ledger=LEDGER), lambda _: None)
        await asyncio.sleep(0)
        torn = place.disk.crash(chance)
        place.disk.gate.set()
        await kill(place)
        place.disk = torn
    node = await place.node(QUICK)
    assert node.storage.states.node_state.limbo_epoch == 0
    assert [await status_of(node, LEDGER, entry) for entry in range(0, 40, 4)] == [Status.OK] * 10


async def test_a_mark_that_cannot_be_read_stops_no_later_one(place: Place) -> None:
    node = await place.node(QUICK)
    await mark_reported(place, node)
    path = paths.bookie_mark(BOOKIE)
    good = await place.session.get(path)
    version = await place.session.put(path, b"rot", good.version)
    await fill(node, 0)
    await asyncio.sleep(5 * QUICK.mark_interval_s)
    await place.session.put(path, good.value, version)
    await mark_reported(place, node)


async def test_a_disk_without_a_mark_gets_one_at_its_first_start(place: Place) -> None:
    node = await place.node()
    await fill(node, 0)
    await place.nodes.pop().stop()
    marks = BookieMarks(place.session, BOOKIE)
    before = await marks.read()
    assert before is not None
    await place.session.delete(f"/bookies/marks/{BOOKIE}")  # as release 0.1.0 leaves it

    node = await place.node()
    assert node.storage.states.node_state.limbo_epoch == 0
    await place.nodes.pop().stop()

    after = await marks.read()
    assert after is not None and after > before


async def test_the_only_copy_goes_on_without_what_is_missing(place: Place) -> None:
    alone = replace(SETTINGS, only_copy=True)
    node = await place.node(alone)
    await fill(node, 0)
    snapshot, index = place.disk.crash(), place.index.crash(0)
    await fill(node, 1)
    await place.nodes.pop().stop()
    place.disk, place.index = snapshot, index

    node = await place.node(alone)

    assert await status_of(node, LEDGER, 0) is Status.OK
    assert await status_of(node, LEDGER, 1) is Status.NO_ENTRY
    assert await add(node, LEDGER, 1) is Status.OK
    await place.nodes.pop().stop()
    node = await place.node(alone)
    assert not node.storage.outcome.rolled_back


@pytest.mark.parametrize("syncs", range(5))
async def test_a_crash_within_the_start_does_not_hide_that_the_disk_was_set_back(
    syncs: int,
) -> None:
    harness = Harness(replace(LIMITS, idle_mark_s=60, max_commit_bytes=1))  # a record a commit
    await harness.storage.start()
    await harness.fill(3)
    harness.storage.kill()
    harness.disk, harness.index = harness.disk.crash(), MemoryIndex()
    reported_mark = LogPosition(harness.storage.log.durable.file_id, 1 << 30)
    harness.storage = harness._new()
    _fail_after(harness.disk, syncs)
    try:
        await harness.storage.start(reported_mark)
    except DiskFailure:
        harness.storage.kill()
    harness.disk, harness.index = harness.disk.crash(), MemoryIndex()
    harness.storage = harness._new()

    await harness.storage.start(reported_mark)

    assert (await harness.read(3)).status is Status.UNKNOWN
    assert await harness.bodies(0, 3) == [b"entry %d of 7" % entry for entry in range(3)]
    harness.storage.kill()


def _fail_after(disk: MemoryDisk, syncs: int) -> None:
    """Every sync after so many more fails."""
    wanted = disk.syncs + syncs

    class Countdown(asyncio.Event):
        async def wait(self) -> bool:  # type: ignore[override]
            disk.failing = disk.syncs >= wanted
            return True

    disk.gate = Countdown()
