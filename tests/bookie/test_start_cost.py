"""Ten times the history is not more to load or replay when a bookie starts."""

from dataclasses import replace

from bookie.index import IndexBatch
from bookie.ledger_state import LedgerState
from bookie.rocks_index import RocksIndex
from metadata.rocks import RocksFolder
from tests.bookie.collecting import Metadata, collector
from tests.bookie.harness import LIMITS, harness
from tests.sim.memory_index import MemoryIndex


def record_rows(monkeypatch, owner, *methods):
    rows = []

    def recording(scan):
        def call(*arguments):
            for row in scan(*arguments):
                rows.append(row)
                yield row

        return call

    for method in methods:
        monkeypatch.setattr(owner, method, recording(getattr(owner, method)))
    return rows


async def test_a_start_loads_nothing_of_deleted_ledgers_and_their_files(monkeypatch):
    rows = record_rows(monkeypatch, MemoryIndex, "states", "usage_of_file", "ledgers")

    async def cost(deleted):
        async with harness(replace(LIMITS, idle_mark_s=60)) as bookie:
            for ledger_id in range(1, deleted + 1):
                bookie.storage.log.roll_soon()
                await bookie.fill(2, ledger=ledger_id)
            bookie.storage.log.roll_soon()
            await bookie.fill(2, ledger=0)
            await bookie.indexed()
            for _ in range(2):
                await collector(bookie, Metadata(0)).collect()
                await bookie.indexed()
            rows.clear()
            await bookie.crash()
            files = bookie.storage.files
            return len(rows), len(files.ids()), files.replayed_bytes

    assert await cost(deleted=30) == await cost(deleted=3)


def test_opening_the_index_does_not_read_every_tombstone(monkeypatch, tmp_path):
    rows = record_rows(monkeypatch, RocksFolder, "scan")
    tombstone = LedgerState(deleted=True).encode()

    def cost(deleted):
        index = RocksIndex(tmp_path / "index")
        index.write(IndexBatch(states=dict.fromkeys(range(deleted), tombstone)))
        index.close()
        rows.clear()
        RocksIndex(tmp_path / "index").close()
        return len(rows)

    assert cost(deleted=1_100) == cost(deleted=11_000)


async def test_a_crash_replays_a_bounded_number_of_small_records(monkeypatch):
    monkeypatch.setattr("bookie.indexer.FLUSH_RECORDS", 20)

    async def replayed_bytes(records):
        async with harness(replace(LIMITS, idle_mark_s=60)) as bookie:
            for first in range(100, 100 + records, 10):
                await bookie.fill(10, first=first)
                await bookie.indexed()
            await bookie.crash(kept_batches=0)
            return bookie.storage.files.replayed_bytes

    assert await replayed_bytes(records=310) <= await replayed_bytes(records=30)


async def test_a_start_loads_no_counter_of_a_ledger(monkeypatch):
    rows = record_rows(monkeypatch, MemoryIndex, "usage_of_file", "usage_of_ledger", "ledgers")
    async with harness() as bookie:
        for ledger_id in range(20):
            await bookie.fill(1, ledger=ledger_id)
        await bookie.indexed()
        total_bytes = bookie.storage.files.usage.total_bytes

        await bookie.crash()

        assert (rows, bookie.storage.files.usage.total_bytes) == ([], total_bytes)
