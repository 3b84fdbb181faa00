"""A start cuts nothing that it could not read, and an error that passes leaves no damage (R29)."""

import asyncio
import dataclasses
import random
import shutil
from contextlib import closing
from unittest import mock

import pytest

from bookie.damage_report import DamageReport
from bookie.index import IndexBatch
from bookie.log_files import file_name
from bookie.record import RECORD_HEADER_BYTES, FileId, Location, LogPosition
from bookie.rocks_index import RocksIndex, discard_unflushed
from bookie.scan import PAGE_BYTES, Unreadable
from bookie.unread import UNREAD_NAME, UnreadPart, decode_parts, encode_parts
from ledger.wire import NEGATIVES, Status
from magnetar.ids import LedgerId
from metadata.bookies import ANY_LEDGER
from tests.bookie.harness import LEDGER, LIMITS, harness, request
from tests.support.waiting import eventually

COUNT = 60
LOG = "log-000000000001"
NO_CACHE = dataclasses.replace(LIMITS, cache_bytes=0)
OTHER = LedgerId(8)


def body(entry):
    return (b"order-%04d-" % entry).ljust(1000, b".")


async def write(it, entries=range(COUNT), *, together=False):
    """Store the entries, and return the mark that the bookie would report."""
    adds = [request(entry, body(entry), lac=entry - 1) for entry in entries]
    for some in [adds[:1], adds[1:]] if together else [[add] for add in adds]:
        assert set(await it.add_all(some)) == {Status.OK}
    await eventually(lambda: it.storage.log._marked and not it.storage.log._busy)
    return it.storage.log.durable


def place_of(it, entry):
    for name, file in it.disk.files.items():
        if (at := file.content.find(body(entry))) >= 0:
            return name, at
    raise AssertionError(f"entry {entry} is in no file")


async def served(it):
    return {entry for entry in range(COUNT) if await it.bodies(entry, 1) == [body(entry)]}


async def assert_nothing_is_denied(it):
    for entry in range(COUNT):
        assert (await it.read(entry)).status not in NEGATIVES, entry


def in_limbo(it):
    return it.storage.states.node_state.in_limbo


@pytest.mark.parametrize("bad", [0, 20, COUNT - 5, COUNT - 1])
@pytest.mark.parametrize("kept_batches", [0, -1], ids=["old index", "no index"])
async def test_R29_the_entries_around_a_bad_sector_are_served_and_none_is_erased(bad, kept_batches):
    async with harness(NO_CACHE) as it:
        mark = await write(it)
        it.disk.bad_sectors.append(place_of(it, bad))

        await it.crash(kept_batches=kept_batches, reported_mark=mark)

        assert await served(it) >= {entry for entry in range(COUNT) if abs(entry - bad) > 4}
        assert all(body(entry) in it.disk.files[LOG].content for entry in range(COUNT))
        assert in_limbo(it) and not it.storage.outcome.rolled_back
        await assert_nothing_is_denied(it)


@pytest.mark.parametrize("bad", [0, 20, COUNT - 1])
@pytest.mark.parametrize("restarts_meanwhile", [0, 2])
async def test_R29_an_error_that_passes_leaves_no_damage(bad, restarts_meanwhile):
    async with harness(NO_CACHE) as it:
        mark = await write(it)
        assert (await it.read_lac(fence=True)).status is Status.OK
        it.disk.bad_sectors.append(place_of(it, bad))
        await it.crash(kept_batches=0, reported_mark=mark)
        assert await it.storage.states.bound_limbo(LEDGER)
        for number in range(restarts_meanwhile):
            await it.fill(1, ledger=OTHER, first=number)
            await it.crash(kept_batches=0)
            assert it.storage.states.node_state.limbo_epoch == 1
        assert not await it.storage.unread.can_read_one()

        it.disk.bad_sectors.clear()
        assert await it.storage.unread.can_read_one()
        for kept_batches in (0, 0, -1):
            await it.crash(kept_batches=kept_batches)

            assert await served(it) == {*range(COUNT)}
            assert not in_limbo(it) and it.storage.outcome.corrupt == []
        assert (await it.read(COUNT)).status is Status.NO_ENTRY
        assert it.index.state(LEDGER) is not None, "the fence is back"
        assert len(await it.bodies(0, 5, ledger=OTHER)) == restarts_meanwhile
        assert DamageReport(it.storage, only_copy=True).found() == ()
        assert UNREAD_NAME not in it.disk.files


async def test_R29_a_file_whose_first_page_fails_is_not_deleted():
    async with harness(dataclasses.replace(NO_CACHE, file_bytes=20_000)) as it:
        await write(it, range(21))
        newest = file_name(it.storage.log.active_file_id)
        assert newest != LOG and len(it.disk.files[newest].content) < PAGE_BYTES
        it.disk.bad_sectors.append((newest, 0))

        await it.crash(kept_batches=0)
        assert newest in it.disk.files and in_limbo(it)
        it.disk.bad_sectors.clear()
        await it.crash()

        assert await served(it) == {*range(21)} and not in_limbo(it)


@pytest.mark.parametrize("first_to_pass", [0, 1])
async def test_R29_a_limbo_after_the_errors_of_two_starts_ends_when_both_have_passed(first_to_pass):
    async with harness(NO_CACHE) as it:
        for ledger in (LEDGER, OTHER):
            await it.fill(3, ledger=ledger)
            it.disk.bad_sectors.append((file_name(it.storage.log.active_file_id), 0))
            await it.crash(kept_batches=0)
            assert await it.storage.states.bound_limbo(ledger)

        del it.disk.bad_sectors[first_to_pass]
        await it.crash()
        assert in_limbo(it)
        it.disk.bad_sectors.clear()
        await it.crash()

        assert not in_limbo(it)
        assert [len(await it.bodies(0, 5, ledger=ledger)) for ledger in (LEDGER, OTHER)] == [3, 3]


async def test_R29_an_index_that_is_rebuilt_during_the_error_gets_the_whole_page_back():
    async with harness(NO_CACHE) as it:
        await write(it, range(10))
        await it.indexed()
        it.index.flush()
        await write(it, range(10, 20))
        it.disk.bad_sectors.append(place_of(it, 9))
        for kept_batches in (0, -1):
            await it.crash(kept_batches=kept_batches)

        it.disk.bad_sectors.clear()
        await it.crash()

        assert await served(it) == {*range(20)} and not in_limbo(it)


@pytest.mark.parametrize("is_in_limbo", [False, True])
async def test_R29_a_limbo_ends_although_its_error_hid_the_first_commit_of_a_start(is_in_limbo):
    async with harness(NO_CACHE) as it:
        await write(it)
        it.disk.bad_sectors += [place_of(it, 20)] * is_in_limbo
        await it.crash(kept_batches=0)
        it.disk.bad_sectors.append((file_name(it.storage.log.active_file_id), 0))
        await it.crash(kept_batches=-1)

        it.disk.bad_sectors.clear()
        await it.crash()

        assert await served(it) == {*range(COUNT)} and not in_limbo(it)


@pytest.mark.parametrize("step", ["bookie.log.Log.begin", "bookie.log.Log.unpin"])
@pytest.mark.parametrize("bad", [20, COUNT - 1])
async def test_R29_a_crash_during_the_start_neither_forgets_the_limbo_nor_makes_it_last(step, bad):
    async with harness(NO_CACHE) as it:
        await write(it)
        it.disk.bad_sectors.append(place_of(it, bad))
        with mock.patch(step, side_effect=RuntimeError("power cut")), pytest.raises(RuntimeError):
            await it.crash(kept_batches=0)

        await it.crash()
        await assert_nothing_is_denied(it)
        it.disk.bad_sectors.clear()
        await it.crash()

        assert await served(it) == {*range(COUNT)} and not in_limbo(it)


async def test_a_part_does_not_count_as_readable_while_another_page_stops_its_replay():
    async with harness(NO_CACHE) as it:
        await write(it)
        it.disk.bad_sectors.append(place_of(it, 20))
        await it.crash(kept_batches=0)

        it.disk.bad_sectors[:] = [place_of(it, 40)]
        await it.crash()

        assert in_limbo(it) and not await it.storage.unread.can_read_one()
        it.disk.bad_sectors.clear()
        assert await it.storage.unread.can_read_one()


async def test_recovery_starts_behind_earlier_damage_although_the_last_entry_is_unreadable():
    async with harness(NO_CACHE) as it:
        await write(it)
        await it.indexed()
        it.disk.rot(*place_of(it, COUNT - 1))

        await it.crash()

        assert (await it.read_lac()).last_add_confirmed == COUNT - 3


@pytest.mark.parametrize("other_loss", ["changed byte", "restore", "earlier limbo"])
async def test_R29_reading_again_ends_no_limbo_that_has_another_cause(other_loss):
    async with harness(NO_CACHE) as it:
        mark = await write(it, range(30))
        if other_loss == "earlier limbo":
            assert await it.storage.states.enter_limbo("a test")
        elif other_loss == "restore":
            mark = LogPosition(mark.file_id, mark.offset + 5000)
        else:
            it.disk.rot(LOG, place_of(it, 28)[1] - RECORD_HEADER_BYTES)
        it.disk.bad_sectors.append((LOG, len(it.disk.files[LOG].content) - 1))
        await it.crash(kept_batches=0, reported_mark=mark)

        it.disk.bad_sectors.clear()
        await it.crash()

        assert await it.bodies(29, 1) == [body(29)]
        assert in_limbo(it)


async def test_a_rebuild_enters_no_second_limbo_for_the_same_pages_but_for_more():
    async with harness(NO_CACHE) as it:
        await write(it)
        it.disk.bad_sectors.append(place_of(it, 20))
        await it.crash(kept_batches=0)
        assert await it.storage.states.end_limbo()

        await it.crash(kept_batches=-1)
        assert not in_limbo(it)
        it.disk.bad_sectors.append(place_of(it, 24))
        await it.crash(kept_batches=-1)

        assert in_limbo(it)


async def test_a_ledger_that_was_deleted_meanwhile_stays_deleted():
    async with harness(NO_CACHE) as it:
        await write(it)
        it.disk.bad_sectors += place_of(it, 20), place_of(it, COUNT - 1)
        await it.crash(kept_batches=0)
        assert await it.storage.states.delete_ledger(LEDGER)
        await it.indexed()

        it.disk.bad_sectors.clear()
        await it.crash()

        assert [*it.index.ledgers()] == []


async def test_the_only_copy_serves_the_rest_of_a_commit_and_names_the_missing_entries():
    async with harness(NO_CACHE) as it:
        await write(it, together=True)
        it.disk.bad_sectors.append(place_of(it, 20))

        await it.crash(kept_batches=0, only_copy=True)

        missing = sorted({*range(COUNT)} - await served(it))
        assert 20 in missing and len(missing) <= 5
        report = DamageReport(it.storage, only_copy=True)
        await report.find_gaps()
        place, *entries = report.found()
        assert (place.ledger_id, place.cause) == (
            ANY_LEDGER,
            f"{LOG} cannot be read from offset 20480 to 24576: Input/output error",
        )
        named = [n for one in entries for n in range(one.first_entry, one.last_entry + 1)]
        assert sorted(named) == missing
        assert all("Input/output error" in one.cause for one in entries)


async def test_a_read_reports_its_damage_until_the_error_passes():
    async with harness(NO_CACHE) as it:
        await write(it)
        await it.indexed()
        report = DamageReport(it.storage, only_copy=False)
        it.disk.bad_sectors.append(place_of(it, 20))

        missing = sorted({*range(COUNT)} - await served(it))
        await report.check_again()

        (damage,) = report.found()
        assert (damage.ledger_id, damage.first_entry, damage.last_entry) == (
            LEDGER,
            missing[0],
            missing[-1],
        )
        assert report.files() == {it.storage.log.active_file_id}
        it.disk.bad_sectors.clear()
        await report.check_again()
        assert report.found() == ()


@pytest.mark.parametrize("seed", range(60))
async def test_R29_no_order_of_errors_and_interrupted_starts_loses_an_entry(seed):
    chance = random.Random(seed)
    async with harness(
        dataclasses.replace(NO_CACHE, file_bytes=chance.choice((9_000, 1 << 20)))
    ) as it:
        await write(it)
        for _ in range(chance.randrange(1, 6)):
            it.disk.bad_sectors[:] = [
                (name, chance.randrange(len(it.disk.files[name].content) + 1))
                for name in chance.choices(it.disk.names("log-")[-3:], k=chance.randrange(3))
            ]
            start = asyncio.create_task(
                it.crash(kept_batches=chance.choice((0, -1)), chance=chance)
            )
            for _ in range(chance.randrange(3, 40)):
                await asyncio.sleep(0)
            if start.cancel():
                await asyncio.wait([start])
                continue
            start.result()
            await assert_nothing_is_denied(it)

        it.disk.bad_sectors.clear()
        await it.crash()

        assert await served(it) == {*range(COUNT)}


def test_the_stored_form_of_unread_parts():
    first, second = FileId(2), FileId(4)
    part = UnreadPart(
        pages=(Unreadable(first, 4096, 8192, "[Errno 5] Input/output error"),),
        logs=(first, second),
        mark=LogPosition(second, 100),
        keeps_tail=True,
        reported_mark=LogPosition(second, 200),
        lost_files=(FileId(3),),
        limbo_epoch=1,
        ends_limbo=2,
    )
    golden = (
        b'{"parts":[{"ends_limbo":2,"keeps_tail":true,"limbo_epoch":1,"logs":[2,4],"lost_files":'
        b'[3],"mark":[4,100],"pages":[[2,4096,8192,"[Errno 5] Input/output error"]],"reported_ma'
        b'rk":[4,200]}],"v":1,"crc32c":2244758143}'
    )

    assert (encode_parts([part]), decode_parts(golden)) == (golden, [part])


@pytest.mark.parametrize(
    ("only_copy", "is_copied", "expected"), [(True, False, 4), (True, True, -1), (False, False, -1)]
)
def test_after_a_kill_only_the_index_of_an_only_copy_has_its_last_entries(
    tmp_path, only_copy, is_copied, expected
):
    batch = IndexBatch()
    batch.add(LEDGER, range(5), Location(FileId(2), 100, 10))
    with closing(RocksIndex(tmp_path / "index", only_copy=only_copy)) as index:
        index.write(batch)
        shutil.copytree(tmp_path / "index", killed := tmp_path / "killed")
    if is_copied:
        discard_unflushed(killed)

    with closing(RocksIndex(killed, only_copy=only_copy)) as index:
        assert index.last_entry(LEDGER) == expected
