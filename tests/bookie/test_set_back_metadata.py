"""Bookies detect metadata that were restored from a backup (R1, R19)."""

import random
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from bookie.identity import WrongIdentity
from bookie.restore_detector import REPORTED_MARK_NAME
from ledger.wire import Status
from magnetar.errors import NotFound
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.bookies import BookieRepository
from metadata.cluster import initialize_cluster
from metadata.ledgers import LedgerRepository
from metadata.restorations import ID_GAP, Restorations
from metadata.store import Record
from metadata.unclaimed_ledgers import UnclaimedLedgers
from tests.bookie.memory_disk import MemoryDisk
from tests.bookie.place import BOOKIE, SETTINGS, Place, add, status_of
from tests.metadata.backups import Nodes, copy_of, restored
from tests.sim.memory_index import MemoryIndex


async def allocate(place: Place, count: int) -> list[LedgerId]:
    ledgers = LedgerRepository(place.session)
    return [await ledgers.allocate() for _ in range(count)]


async def set_back(place: Place, backup: Nodes) -> None:
    """All processes are stopped; then the backup takes the place of the metadata."""
    for node in place.nodes:
        await node.stop()
    place.nodes.clear()
    await place.store.close()
    place.store = await restored(backup)
    place.session = place.store.open_session()
    place.bookies = BookieRepository(place.store.open_session())


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    made = Place()
    await initialize_cluster(
        made.session, random_bytes=random.Random(1).randbytes, clock=SystemClock()
    )
    yield made
    for node in made.nodes:
        await node.stop()
    await made.store.close()


@pytest.mark.extended
async def test_ids_leap_and_newer_ledgers_are_kept_until_an_operator_drops_them(
    place: Place,
) -> None:
    _, deleted = await allocate(place, 2)
    node = await place.node()
    assert await add(node, deleted) is Status.OK
    await place.nodes.pop().stop()
    backup = await copy_of(place.session)
    node = await place.node()
    newer, given_up = await allocate(place, 2)
    for ledger_id in (newer, given_up):
        assert await add(node, ledger_id) is Status.OK

    await set_back(place, backup)
    node = await place.node()

    assert (await allocate(place, 1))[0] > given_up + ID_GAP - 1
    assert (await node.garbage.collect()).deleted_ledgers == 1
    assert await status_of(node, deleted) is Status.NO_LEDGER
    unclaimed = UnclaimedLedgers(place.session)
    assert await unclaimed.list() == [newer, given_up]
    await unclaimed.drop(given_up)
    assert (await node.garbage.collect()).deleted_ledgers == 1
    assert await unclaimed.list() == [newer]
    assert await status_of(node, newer) is Status.OK


@pytest.mark.parametrize("is_recent", [True, False])
async def test_a_ledger_whose_id_was_allocated_shortly_before_the_backup_is_kept(
    place: Place, monkeypatch, is_recent
) -> None:
    monkeypatch.setattr("bookie.restore_detector.RECENT_IDS_S", 3_600 * is_recent)
    await place.node()
    (reserved,) = await allocate(place, 1)
    await place.nodes.pop().stop()
    await place.node()
    await place.nodes.pop().stop()
    backup = await copy_of(place.session)
    assert await add(await place.node(), reserved) is Status.OK

    await set_back(place, backup)
    node = await place.node()

    assert (await node.garbage.collect()).deleted_ledgers == (not is_recent)
    assert await UnclaimedLedgers(place.session).list() == [reserved] * is_recent


@pytest.mark.extended
async def test_a_disk_of_a_release_without_marks_is_checked_by_its_ledgers(place: Place) -> None:
    backup = await copy_of(place.session)
    node = await place.node()
    (newer,) = await allocate(place, 1)
    assert await add(node, newer) is Status.OK
    await place.nodes.pop().stop()
    cookie, _ = await place.bookies.get_cookie(BOOKIE)
    place.disk.files.pop(REPORTED_MARK_NAME)

    await set_back(place, {**backup, paths.bookie_cookie(BOOKIE): cookie})
    node = await place.node()

    assert (await node.garbage.collect()).deleted_ledgers == 0
    assert (await allocate(place, 1))[0] > newer


async def test_one_restoration_is_noted_once_and_the_next_one_again(place: Place) -> None:
    """Bookies start in any order, some later, and some metadata lack a bookie's cookie."""
    backup = await copy_of(place.session)
    disks = {BookieId(f"b{number}"): (MemoryDisk(), MemoryIndex()) for number in range(3)}

    async def start_all() -> None:
        for bookie_id, (place.disk, place.index) in disks.items():
            node = await place.node(replace(SETTINGS, bookie_id=bookie_id))
            assert await add(node, (await allocate(place, 1))[0]) is Status.OK

    await start_all()
    for noted in (1, 1, 1):
        await set_back(place, backup)
        await start_all()
        assert len((await Restorations(place.session).read()).restorations) == noted

    later = await copy_of(place.session)
    await start_again(place, disks)
    await set_back(place, later)
    await start_all()
    assert len((await Restorations(place.session).read()).restorations) == 2


async def start_again(place: Place, disks: dict[BookieId, tuple[MemoryDisk, MemoryIndex]]) -> None:
    """Stop all; one of them then stores a newer ledger."""
    for node in place.nodes:
        await node.stop()
    place.nodes.clear()
    bookie_id, (place.disk, place.index) = next(iter(disks.items()))
    node = await place.node(replace(SETTINGS, bookie_id=bookie_id))
    assert await add(node, (await allocate(place, 1))[0]) is Status.OK


async def test_a_bookie_that_was_taken_out_of_service_stays_out(place: Place) -> None:
    node = await place.node()
    assert await add(node, (await allocate(place, 1))[0]) is Status.OK
    await place.nodes.pop().stop()
    _, version = await place.bookies.get_cookie(BOOKIE)
    await place.session.delete(paths.bookie_cookie(BOOKIE), version)

    with pytest.raises(WrongIdentity, match="was decommissioned"):
        await place.node()
    with pytest.raises(NotFound):
        await place.bookies.get_cookie(BOOKIE)


async def test_a_replica_that_lags_behind_is_no_restoration(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    await allocate(place, 1)
    node = await place.node()
    await node._restore_detector.report()
    behind: dict[str, Record] = {paths.NEXT_LEDGER: await place.session.get(paths.NEXT_LEDGER)}
    (newer,) = await allocate(place, 1)
    get, put = place.session.get, place.session.put

    async def get_behind(path: str) -> Record:
        return behind.get(path) or await get(path)

    async def put_and_catch_up(*arguments: Any) -> int:
        behind.clear()
        return await put(*arguments)

    monkeypatch.setattr(place.session, "get", get_behind)
    monkeypatch.setattr(place.session, "put", put_and_catch_up)

    assert await node._restore_detector.check(LedgerId(newer + 1)) == newer + 1

    assert not (await Restorations(place.session).read()).restorations


async def test_metadata_set_back_under_a_running_bookie_delete_nothing(place: Place) -> None:
    node = await place.node()
    (newer,) = await allocate(place, 1)
    assert await add(node, newer) is Status.OK
    await node._restore_detector.report()
    counter = await place.session.get(paths.NEXT_LEDGER)
    await place.session.put(paths.NEXT_LEDGER, b'{"next":0,"v":1}', counter.version)

    assert (await node.garbage.collect()).deleted_ledgers == 0

    assert await UnclaimedLedgers(place.session).list() == [newer]
    assert (await allocate(place, 1))[0] > newer
