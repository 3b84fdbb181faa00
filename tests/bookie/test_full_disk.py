"""A full disk can be emptied, because space is reserved for consuming and deleting (I25)."""

import asyncio
import dataclasses

from bookie.limits import BookieLimits
from ledger.wire import AddRequest, Status
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.disk import DiskFull
from tests.bookie.collecting import Metadata, collector
from tests.bookie.harness import LIMITS, Harness, harness, request
from tests.bookie.memory_disk import MemoryDisk, MemoryFile
from tests.support.waiting import eventually

STATE = 9
"""A topic's state ledger."""
MEGABYTE = 1 << 20
SMALL_DISK = dataclasses.replace(
    LIMITS,
    read_only_below_bytes=1 << 30,
    reserve_bytes=64 << 20,
    cache_bytes=0,
    space_check_interval_s=3600,
)


def state(entry: int) -> AddRequest:
    return AddRequest.make(
        LedgerId(STATE), EntryId(entry), EntryId(-1), b"acknowledged %d" % entry, state=True
    )


async def filled(it: Harness, body_bytes: int = 200_000) -> int:
    """Add messages until one is refused; answers how many were taken."""
    entry = 0
    while (status := await it.add(request(entry, bytes(body_bytes)))) is Status.OK:
        entry += 1
    assert status is Status.READ_ONLY
    return entry


async def test_a_full_disk_takes_the_state_of_topics_and_says_how_full_it_is() -> None:
    async with harness(SMALL_DISK, MemoryDisk(40 * MEGABYTE)) as it:
        assert await filled(it) > 100
        assert it.disk.free_bytes() > 3 * MEGABYTE, "what is kept back is not taken between checks"
        write_status = it.storage.space.write_status
        assert write_status.takes_state
        assert f"of {40 * MEGABYTE} bytes are free" in write_status.reason
        assert await it.add(state(0)) is Status.OK


async def test_a_message_too_many_in_one_commit_takes_no_acknowledgement_with_it() -> None:
    """Quotas and other writers: the free bytes promised space that is not there."""
    async with harness(BookieLimits(cache_bytes=0), MemoryDisk(1 << 40)) as it:
        await it.fill(1)
        it.disk.gate.clear()
        first = it.add_nowait(request(1))
        await eventually(lambda: any(file.under_way for file in it.disk.files.values()), pause_s=0)
        message, kept = it.add_nowait(request(2, bytes(50_000))), it.add_nowait(state(0))
        it.disk.ballast_bytes = it.disk.free_bytes() - 20_000
        it.disk.gate.set()
        assert await asyncio.gather(first, message, kept) == [
            Status.OK,
            Status.READ_ONLY,
            Status.OK,
        ]


async def test_deleting_what_was_consumed_frees_space_though_the_file_in_use_holds_it() -> None:
    limits = dataclasses.replace(SMALL_DISK, file_bytes=1 << 30)
    async with harness(limits, MemoryDisk(40 * MEGABYTE)) as it:
        it.storage.log._limits = limits  # as long a file as an earlier release has begun
        await filled(it)
        await it.indexed()
        assert len(it.disk.names("log-")) == 1, "one file, which is being written"
        await collector(it, Metadata()).collect()
        it.storage.space.check()
        assert it.disk.free_bytes() > 39 * MEGABYTE
        assert await it.add(request(0, ledger=8)) is Status.OK


async def test_files_are_short_on_a_small_disk() -> None:
    assert BookieLimits().fitted(64 * MEGABYTE).file_bytes == 2 * MEGABYTE
    assert BookieLimits().fitted(1 << 40) == BookieLimits(max_unindexed_bytes=96 << 20)


async def test_a_bookie_set_read_only_by_an_operator_takes_no_state_either() -> None:
    async with harness() as it:
        it.storage.space.force(True)
        assert await it.add(state(0)) is Status.READ_ONLY
        it.storage.space.force(False)
        assert await it.add(state(0)) is Status.OK


async def test_the_file_in_use_goes_on_when_a_new_one_has_no_space() -> None:
    async with harness(dataclasses.replace(LIMITS, file_bytes=1000, cache_bytes=0)) as it:
        real = it.disk.create

        async def full(name: str) -> MemoryFile:
            raise DiskFull(f"no space for {name}")

        it.disk.create = full  # type: ignore[method-assign]
        await it.fill(40)
        assert len(it.disk.names("log-")) == 1
        it.disk.create = real  # type: ignore[method-assign]
        await it.fill(1, first=40)
        assert len(it.disk.names("log-")) == 2


async def test_a_leaving_bookie_takes_recovered_entries_only_of_ledgers_that_it_fenced() -> None:
    async with harness() as it:
        it.storage.space.set_leaving(True)
        await it.storage.states.fence(it.storage._table.get(7))
        assert await it.add(request(0, ledger=7, recovery=True)) is Status.OK
        assert await it.add(request(0, ledger=8, recovery=True)) is Status.READ_ONLY
