"""What may happen while a read waits for the disk, and the memory that reads and adds hold."""

import asyncio
import gc
import random
import weakref
from dataclasses import replace

import pytest

from bookie.compaction import Compactor
from bookie.counters import StorageCounters
from bookie.limits import GIB, MIB, TIB, BookieLimits, ServerLimits
from bookie.read_turns import ENTRIES_PER_TURN, ReadTurns
from ledger.wire import ReadLacRequest, ReadRequest, Status, encode_read, encode_read_lac
from tests.bookie.harness import LEDGER, LIMITS, harness, request
from tests.bookie.served import connect, serving
from tests.support.waiting import eventually


@pytest.fixture
async def bookie():
    async with harness(replace(LIMITS, cache_bytes=0, memory_budget_bytes=16 * MIB)) as made:
        await made.fill(5)
        await made.indexed()
        yield made


async def turns(count=100):
    for _ in range(count):
        await asyncio.sleep(0)


async def hold_reads_of_a_large_entry(bookie):
    await bookie.add(request(0, bytes(100_000)))
    await bookie.indexed()
    bookie.storage.indexer.evict(0)
    bookie.disk.held_reads = []
    return bookie.disk.held_reads


async def test_R16_compaction_deletes_a_file_only_after_its_reads(bookie):
    held = bookie.disk.held_reads = []
    reading = asyncio.create_task(bookie.bodies(0, 5))
    await eventually(lambda: held)
    bookie.disk.held_reads = None
    compactor = Compactor(bookie.storage, random.Random(1))
    file_id = bookie.storage.log.active_file_id

    rewriting = asyncio.create_task(compactor.rewrite(file_id))
    await eventually(lambda: file_id not in bookie.storage.files.listed)
    await turns()
    held[0].set()

    assert len(await reading) == 5
    assert await rewriting


async def test_R16_an_entry_that_arrives_while_the_index_loads_is_not_denied(bookie):
    bookie.index.prefetch = lambda *_: bookie.add(request(5, recovery=True))

    assert (await bookie.read(5, fence=True)).status is Status.OK


async def test_R9_a_fence_refuses_adds_while_its_ledger_loads(bookie):
    await bookie.crash()
    loaded = asyncio.Event()
    bookie.index.prefetch_ledger = lambda _: loaded.wait()
    fencing = asyncio.create_task(bookie.read_lac(fence=True))
    await turns()

    assert await bookie.add(request(5)) is Status.FENCED
    loaded.set()
    assert (await fencing).last_entry_id == 4


async def test_messages_fill_their_share_and_leave_room_for_recovery_and_state(bookie):
    bookie.disk.gate.clear()

    adds = [bookie.add_nowait(request(entry, bytes(MIB))) for entry in range(5, 10)]
    adds.append(bookie.add_nowait(replace(request(0, ledger=1), state=True)))
    adds.append(bookie.add_nowait(request(0, bytes(MIB), ledger=2, recovery=True)))
    bookie.disk.gate.set()

    assert await asyncio.gather(*adds) == [Status.OK] * 4 + [Status.OVERLOADED] + [Status.OK] * 2


def test_the_budget_lowers_only_limits_that_were_not_set():
    limits = BookieLimits(memory_budget_bytes=64 * MIB, cache_bytes=GIB).fitted(TIB)

    assert (limits.max_pending_bytes, limits.cache_bytes) == (16 * MIB, GIB)


async def test_reads_share_the_budget_and_starve_neither_recovery_nor_another_client():
    async with serving(ServerLimits(max_reads_in_flight=20)) as (bookie, server):
        held = await hold_reads_of_a_large_entry(bookie)
        bookie.storage.read_pool.max_bytes = 300_000
        clients = [await connect(server), await connect(server)]

        for client in clients:
            for number in range(20):
                client.sender.send(encode_read(number, ReadRequest(LEDGER, 0, 1, 1)))
            client.sender.send(encode_read_lac(20, ReadLacRequest(LEDGER, fence=True)))
            client.sender.send(encode_read(21, ReadRequest(LEDGER, 0, 1, 1, fence=True)))
            await client.until("2")
        assert bookie.storage.memory_used_bytes()["reads"] == 400_000
        bookie.disk.held_reads = None
        for read in held:
            read.set()

        for client in clients:
            await client.until("22")
            assert {reply.status for reply in client.replies.values()} == {Status.OK}
        assert bookie.storage.memory_used_bytes()["reads"] == 0


async def test_a_closed_connection_is_freed_without_the_collector_of_cycles():
    async with serving(ServerLimits(max_unsent_bytes=100_000)) as (bookie, server):
        held = await hold_reads_of_a_large_entry(bookie)
        client = await connect(server)
        for number in range(3):
            client.sender.send(encode_read(number, ReadRequest(LEDGER, 0, 1, 1)))
        await eventually(lambda: held)
        parts = [weakref.ref(part) for link in server._links for part in (link, link._link)]

        gc.disable()
        try:
            client.sender.close()
            await eventually(lambda: not server.link_count)
            await turns()
            assert [part() for part in parts] == [None, None]
        finally:
            gc.enable()
        assert bookie.storage.memory_used_bytes()["reads"] == 0


async def test_a_turn_of_the_loop_serves_a_limited_number_of_entries():
    counters = StorageCounters()
    read_turns = ReadTurns(counters)

    async def read():
        await read_turns.wait()
        counters.entries_read += ENTRIES_PER_TURN // 2

    reads = asyncio.gather(*(read() for _ in range(100)))
    while not reads.done():
        before = counters.entries_read
        await turns(1)
        assert counters.entries_read - before <= 2 * ENTRIES_PER_TURN
