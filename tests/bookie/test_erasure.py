"""A bookie confirms an erasure only when no file has an entry of a deleted ledger (R28)."""

import asyncio
import dataclasses
import random
from unittest.mock import Mock

import pytest

from bookie.compaction import Compactor
from bookie.erasure import Eraser
from bookie.garbage import GarbageCollector
from bookie.log_files import parse_file_name
from ledger.erasure_call import EraseReply, Stage
from ledger.wire import Status
from magnetar.errors import DiskFailure
from magnetar.runtime.clock import SystemClock
from tests.bookie.collecting import Metadata
from tests.bookie.harness import LIMITS, ONCE_IS_ENOUGH, Harness, harness, request
from tests.support.waiting import eventually

FILES = dataclasses.replace(LIMITS, file_bytes=20_000, cache_bytes=0)
LIVE, DELETED = 1, 2
SECRET = b"account 4711"
ENTRIES = 50


class Bookie:
    """The eraser of a harness. Create another one after a restart."""

    def __init__(self, it: Harness, *ledgers: int, absent_for_s: float = ONCE_IS_ENOUGH) -> None:
        self.metadata = metadata = Metadata(*ledgers)
        self.compactor = Compactor(it.storage, random.Random(1))
        self.garbage = GarbageCollector(
            it.storage,
            metadata.exists,
            metadata.list_bucket,
            self.compactor,
            SystemClock(),
            absent_for_s=absent_for_s,
        )
        self.eraser = Eraser(it.storage, self.garbage, self.compactor, lambda: asyncio.sleep(0))

    async def erase(self) -> EraseReply:
        return await self.eraser.start()


def live_body(entry: int) -> bytes:
    return b"live %d." % entry + bytes(1_000)


async def mostly_live(it: Harness) -> None:
    """Write three files, of which the first and the active one have a little of `DELETED`."""
    await it.add(request(0, SECRET, ledger=DELETED))
    for entry in range(ENTRIES):
        await it.add(request(entry, live_body(entry), ledger=LIVE))
    await it.add(request(1, SECRET, ledger=DELETED))
    await it.indexed()


def with_secret(it: Harness) -> list[str]:
    return [name for name in it.disk.names() if SECRET in it.disk.files[name].content]


async def assert_erased(it: Harness, reply: EraseReply) -> None:
    assert (reply.stage, reply.failure, with_secret(it)) == (Stage.ERASED, "", [])
    await it.crash(kept_batches=-1)
    assert await it.bodies(0, 100, ledger=LIVE) == [*map(live_body, range(ENTRIES))]


async def test_R28_only_the_files_with_deleted_entries_are_rewritten_also_the_active_one() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie, (_, clean, _) = Bookie(it, LIVE), it.disk.names()
        await bookie.garbage.collect()
        assert len(with_secret(it)) == 2

        reply = await bookie.erase()

        assert reply.rewritten_files == 2
        assert clean in it.disk.names()
        await assert_erased(it, reply)
        assert await it.add(request(2, ledger=DELETED, recovery=True)) is Status.NO_LEDGER


async def test_a_repeated_erasure_rewrites_nothing_and_reads_only_the_active_file() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, LIVE)
        await bookie.erase()
        names = it.disk.names()
        it.storage.files.scan = scan = Mock(wraps=it.storage.files.scan)

        assert await bookie.erase() == EraseReply(Stage.ERASED)

        assert it.disk.names() == names
        assert [call.args[0] for call in scan.call_args_list] == [it.storage.log.active_file_id]


async def test_a_later_deletion_is_erased_from_the_files_that_were_clean() -> None:
    async with harness(FILES) as it:
        await it.add(request(0, b"other", ledger=3))
        await mostly_live(it)
        bookie = Bookie(it, LIVE, DELETED)
        await bookie.erase()
        await bookie.erase()
        assert [name[:3] for name in with_secret(it)] == ["log", "run"]

        bookie.metadata.ledgers.remove(DELETED)

        await assert_erased(it, await bookie.erase())


@pytest.mark.parametrize("kept_batches", [None, 0, -1])
@pytest.mark.parametrize("has_tombstone", [True, False])
async def test_R28_entries_that_no_counter_knows_are_erased(kept_batches, has_tombstone) -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        await Bookie(it, LIVE).garbage.collect()
        await it.indexed()
        if not has_tombstone:
            await it.storage.states.prune_tombstones(1 << 60)
        await it.crash(kept_batches=kept_batches)

        await assert_erased(it, await Bookie(it, LIVE).erase())


@pytest.mark.extended
async def test_R28_what_an_interrupted_compaction_has_left_is_erased() -> None:
    has_ended, turns = False, 0
    while not has_ended:
        async with harness(FILES) as it:
            await mostly_live(it)
            bookie = Bookie(it, LIVE, DELETED)
            moving = asyncio.create_task(bookie.compactor.rewrite(it.storage.files.ids()[0]))
            for _ in range(turns := turns + 2):
                await asyncio.sleep(0)
            has_ended = not moving.cancel()
            await asyncio.wait([moving])
            bookie.metadata.ledgers.remove(DELETED)

            await assert_erased(it, await bookie.erase())


async def test_R19_an_erasure_waits_for_the_second_read() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, absent_for_s=0.2)
        erasure = bookie.eraser.start()
        await eventually(lambda: DELETED in bookie.metadata.checked, pause_s=0)

        bookie.metadata.ledgers.add(LIVE)  # the first read was stale

        await assert_erased(it, await erasure)


async def test_R19_an_erasure_fails_without_the_metadata() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, LIVE)
        bookie.metadata.silent = True

        reply = await bookie.erase()

        assert reply.stage is Stage.FAILED
        assert "cannot tell which ledgers are deleted" in reply.failure
        assert await it.bodies(0, 2, ledger=DELETED) == [SECRET] * 2


@pytest.mark.parametrize(
    ("free_bytes", "failure"), [(0, "cannot record the deletion"), (5_000, "bytes for the copy")]
)
async def test_an_erasure_fails_until_the_disk_has_space(free_bytes, failure) -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, LIVE)
        it.disk.ballast_bytes = it.disk.free_bytes() - free_bytes

        assert failure in (await bookie.erase()).failure

        it.disk.ballast_bytes = 0
        await assert_erased(it, await bookie.erase())


async def test_an_erasure_fails_while_a_live_entry_is_unreadable() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie, name = Bookie(it, LIVE), with_secret(it)[0]
        it.disk.rot(name, at := it.disk.files[name].content.find(live_body(3)))

        reply = await bookie.erase()

        assert f"cannot rewrite {name}: an entry of ledger {LIVE}" in reply.failure
        assert with_secret(it) == [name]
        it.disk.rot(name, at)
        await assert_erased(it, await bookie.erase())


@pytest.mark.parametrize("in_limbo", [False, True])
async def test_R28_a_damaged_region_counts_as_deleted_data(in_limbo) -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        name = with_secret(it)[0]
        it.disk.rot(name, it.disk.files[name].content.find(SECRET) - 20)
        if in_limbo:
            await it.crash(kept_batches=-1)
            assert "in limbo" in (await Bookie(it, LIVE).erase()).failure
            assert parse_file_name(name) in it.storage.files
            assert await it.storage.states.accept_loss("a test")

        await assert_erased(it, await Bookie(it, LIVE).erase())


async def test_an_erasure_fails_until_the_old_file_is_deleted() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, LIVE)
        it.disk.unlink = Mock(side_effect=DiskFailure("cannot unlink"))

        for _ in range(3):
            assert (await bookie.erase()).failure == "cannot unlink"

        del it.disk.unlink
        await assert_erased(it, await bookie.erase())


async def test_an_erasure_fails_if_the_index_lacks_the_deletion() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        it.index.write = Mock(side_effect=DiskFailure("no space"))

        assert "index" in (await Bookie(it, LIVE).erase()).failure


async def test_a_request_during_an_erasure_gets_one_that_begins_later() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        bookie = Bookie(it, LIVE, DELETED)
        first = bookie.eraser.start()
        await eventually(lambda: bookie.metadata.lists_read, pause_s=0)
        bookie.metadata.ledgers.remove(DELETED)

        second = bookie.eraser.start()

        assert second is bookie.eraser.start() is not first
        await assert_erased(it, await second)


async def test_adds_go_on_during_an_erasure() -> None:
    async with harness(FILES) as it:
        await mostly_live(it)
        erasure, added = Bookie(it, LIVE, 3).eraser.start(), 0
        while not erasure.done():
            await it.fill(1, ledger=3, first=added)
            added += 1

        await assert_erased(it, erasure.result())
        assert len(await it.bodies(0, 10_000, ledger=3)) == added
