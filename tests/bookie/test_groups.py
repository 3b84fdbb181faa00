"""A group is one record, and behaves like its entries in reads, restarts and compactions (R22)."""

import asyncio
import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from bookie.compaction import Compactor
from bookie.index import IndexBatch
from bookie.ledger_state import NodeState
from bookie.log_files import file_name
from bookie.record import RECORD_HEADER_BYTES, RecordKind
from ledger import wire
from ledger.record_header import encode_record_header
from ledger.wire import AddRequest, Status
from tests.bookie.harness import LEDGER, LIMITS, Harness, harness, request

OTHER = 8


def body(entry: int) -> bytes:
    return b"%d" % entry * (entry % 5)


def group(first: int, count: int, ledger: int = LEDGER) -> AddRequest:
    return AddRequest.of_entries(
        ledger, first, first - 1, [*map(body, range(first, first + count))]
    )


async def add_groups(it: Harness, *counts: int) -> None:
    """Add groups to a bookie that has already seen its first."""
    assert await it.add(group(0, 2, OTHER)) is Status.OK
    first = 0
    for count in counts:
        assert await it.add(group(first, count)) is Status.OK
        first += count
    await it.indexed()


def records(it: Harness) -> list:
    return [*dict.fromkeys(it.index.locate(LEDGER, 0, 10_000, 1 << 40))]


async def all_bodies(it: Harness, count: int) -> list[bytes]:
    found = []
    while len(found) < count and (entries := (await it.read(len(found), count)).entries):
        assert all(one.verify(LEDGER) for one in entries)
        assert entries[0].entry_id == len(found)
        found += [one.body for one in entries]
    return found


def test_golden_formats() -> None:
    add = AddRequest.of_entries(7, 3, 2, [b"ab", b"", b"c"])
    assert add.body.hex() == "0003000000020000000000000001616263"
    header = encode_record_header(RecordKind.ADD, len(add.body), 7, 3, 2, add.digest, 3)
    assert header.hex() == (
        "0100000200000011000000000000000700000000000000030000000000000002d97ff2127081b836"
    )
    assert NodeState(has_groups=True).encode().hex() == "02" + "00" * 8 + "ff" * 16
    assert not replace(add, count=1).verify()


async def test_the_first_group_waits_for_the_state_that_keeps_older_releases_out() -> None:
    async with harness() as it:
        assert not it.storage.states.node_state.has_groups
        await asyncio.gather(it.add(group(0, 3)), it.add(group(3, 3)))
        await it.add(group(6, 3))
        await it.indexed()
        assert len(records(it)) == 7

        assert await it.storage.states.enter_limbo("a test")
        await Compactor(it.storage, random.Random(1)).rewrite(it.storage.log.active_file_id)
        await it.crash(kept_batches=-1)

        assert it.storage.states.node_state.has_groups


@pytest.mark.parametrize("is_cached", [True, False])
async def test_a_read_may_begin_and_end_inside_a_group(is_cached) -> None:
    async with harness() as it:
        await add_groups(it, 10, 1, 10)
        if not is_cached:
            it.storage.indexer.evict(0)

        assert len(records(it)) == 3
        assert await it.bodies(3, 2) == [body(3), body(4)]
        assert await it.bodies(8, 99) == [*map(body, range(8, 21))]
        assert [one.body for one in (await it.read(4, 9, max_bytes=5)).entries] == [
            b"4444",
            b"",
            b"6",
        ]
        assert len((await it.read(4, 9, max_bytes=1)).entries) == 1
        assert (await it.read(21)).status is Status.NO_ENTRY
        assert (await it.read_lac()).last_entry_id == 20
        assert it.storage.counters.adds == 23


async def test_repeated_entries_are_compared_in_either_form() -> None:
    async with harness() as it:
        await add_groups(it, 4)
        for _ in range(2):
            assert await it.add(group(0, 4)) is Status.OK
            assert await it.add(request(2, body(2), recovery=True)) is Status.OK
            assert await it.add(request(3, b"other")) is Status.BODY_CONFLICT
            other = AddRequest.of_entries(LEDGER, 2, 1, [body(2), b"other"])
            assert await it.add(other) is Status.BODY_CONFLICT
            it.storage.indexer.evict(0)

        assert await it.add(group(2, 4)) is Status.OK
        assert await all_bodies(it, 9) == [*map(body, range(6))]


@pytest.mark.parametrize("is_cached", [True, False])
async def test_repeated_entries_do_not_each_verify_their_whole_group(is_cached, monkeypatch):
    async with harness() as it:
        await add_groups(it, 200, 200)
        if not is_cached:
            it.storage.indexer.evict(0)
        adds = [request(entry, body(entry), recovery=True) for entry in range(400)]
        crc32c = Mock(wraps=wire.crc32c)
        monkeypatch.setattr(wire, "crc32c", crc32c)

        assert set(await asyncio.gather(*map(it.add_nowait, adds))) == {Status.OK}

        verified_bytes = sum(len(call.args[0]) for call in crc32c.call_args_list)
        assert verified_bytes < 100 * len(adds)


async def test_an_entry_that_is_damaged_between_two_repeats_is_replaced() -> None:
    async with harness() as it:
        await add_groups(it, 5)
        it.storage.indexer.evict(0)
        assert await it.add(request(4, body(4), recovery=True)) is Status.OK
        await asyncio.sleep(0)
        [place] = records(it)
        it.disk.rot(file_name(place.file_id), place.offset + RECORD_HEADER_BYTES + 3)

        assert await it.add(request(4, body(4), recovery=True)) is Status.OK

        assert await it.bodies(4, 1) == [body(4)]


@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param(group(5, 2), id="other entries"),
        pytest.param(group(2, 3, OTHER), id="other ledger, same body"),
        pytest.param(AddRequest.of_entries(OTHER, 4, 3, [b"x"]), id="other ledger, other body"),
    ],
)
async def test_an_entry_whose_index_points_to_the_wrong_record_is_replaced(wrong) -> None:
    async with harness() as it:
        await add_groups(it, 5)
        assert await it.add(wrong) is Status.OK
        await it.indexed()
        it.storage.indexer.evict(0)
        [place] = it.index.locate(wrong.ledger_id, wrong.entry_id, 1, 0)
        it.index.write(IndexBatch(locations=[(LEDGER, 4, place)]))
        assert (await it.read(4, 1)).status is Status.UNKNOWN

        assert await it.add(request(4, body(4), recovery=True)) is Status.OK

        await it.indexed()
        it.storage.indexer.evict(0)
        assert await it.bodies(4, 1) == [body(4)]
        assert await it.bodies(0, 5) == [*map(body, range(5))]


async def test_the_last_add_confirmed_is_not_taken_from_the_wrong_record() -> None:
    async with harness() as it:
        await add_groups(it, 5)
        assert await it.add(request(100, ledger=OTHER, lac=99)) is Status.OK
        await it.indexed()
        [place] = it.index.locate(OTHER, 100, 1, 0)
        it.index.write(IndexBatch(locations=[(LEDGER, 4, place)]))

        await it.crash()

        reply = await it.read_lac()
        assert (reply.status, reply.last_add_confirmed) == (Status.OK, -1)


async def test_a_fenced_or_damaged_group_is_refused_whole() -> None:
    async with harness() as it:
        await add_groups(it, 2)
        assert await it.add(replace(group(2, 3), digest=1)) is Status.BAD_REQUEST
        await it.read_lac(fence=True)
        assert await it.add(group(2, 3)) is Status.FENCED

        assert (await it.read(2)).status is Status.NO_ENTRY


@pytest.mark.parametrize("kept_batches", [None, 0, -1])
async def test_the_entries_of_a_damaged_group_are_not_absent_and_can_be_replaced(kept_batches):
    async with harness() as it:
        await add_groups(it, 5, 2)
        place = records(it)[0]
        it.disk.rot(file_name(place.file_id), place.offset + RECORD_HEADER_BYTES + 3)
        await it.crash(kept_batches=kept_batches)

        assert await it.add(request(4, body(4), recovery=True)) is Status.OK
        await it.crash(kept_batches=kept_batches)
        statuses = [(await it.read(entry)).status for entry in range(7)]
        assert statuses == [Status.DAMAGED] * 4 + [Status.OK] * 3

        for entry in range(4):
            assert await it.add(request(entry, body(entry), recovery=True)) is Status.OK
        assert await Compactor(it.storage, random.Random(1)).rewrite(place.file_id)
        await it.crash(kept_batches=kept_batches)
        assert await all_bodies(it, 9) == [*map(body, range(7))]


@pytest.mark.parametrize("seed", range(12))
async def test_acknowledged_entries_survive_crashes_and_compactions(seed) -> None:
    chance, stored = random.Random(seed), 0
    async with harness(replace(LIMITS, file_bytes=2_000, cache_bytes=3_000)) as it:
        for _ in range(40):
            first, count = max(stored - chance.choice((0, 0, 0, 3)), 0), chance.choice((1, 2, 30))
            adding = it.add_nowait(group(first, count))
            if chance.random() < 0.8:
                assert await adding is Status.OK
                stored = max(stored, first + count)
            if (step := chance.random()) < 0.2:
                await it.crash(kept_batches=chance.choice((None, 0, -1)), chance=chance)
            elif step < 0.4:
                file_id = chance.choice(sorted(it.storage.files.listed))
                assert await Compactor(it.storage, chance).rewrite(file_id)
            assert (await all_bodies(it, stored))[:stored] == [*map(body, range(stored))]
        await it.indexed()
        sizes = [one.length + RECORD_HEADER_BYTES for one in records(it)]
        assert it.storage.files.usage.total_bytes >= sum(sizes) > 0


async def test_a_group_counts_once_against_the_max_bytes_of_a_read() -> None:
    async with harness() as it:
        await add_groups(it, 10, 10, 10)
        it.storage.indexer.evict(0)

        reply = await it.read(0, 30, max_bytes=sum(one.length for one in records(it)))

        assert len(reply.entries) == 30


async def test_a_group_that_finds_the_disk_full_is_absent_and_can_be_sent_again() -> None:
    async with harness() as it:
        await add_groups(it, 3)
        it.disk.ballast_bytes = it.disk.capacity_bytes
        assert await it.add(group(3, 5)) is Status.READ_ONLY
        assert [(await it.read(entry)).status for entry in (3, 7)] == [Status.NO_ENTRY] * 2
        assert it.storage.pending.size_bytes == 0

        it.disk.ballast_bytes = 0
        it.storage.space.check()

        assert await it.add(group(3, 5)) is Status.OK
        await it.crash()
        assert await all_bodies(it, 9) == [*map(body, range(8))]
