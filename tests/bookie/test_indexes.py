"""Both indexes return the same results, and the RocksDB index loses only unflushed writes."""

import dataclasses
import os
import random
import resource
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from bookie.index import Index, IndexBatch
from bookie.record import FileId, Location, LogPosition
from bookie.rocks_index import RocksIndex
from bookie.usage import Usage
from ledger.wire import Status, StripeFilter
from magnetar.errors import CorruptRecord, DiskFailure
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.disk import OutOfResources
from serverlib.runtime.file_disk import FileDisk
from tests.bookie.harness import LIMITS, Harness, request
from tests.sim.memory_index import MemoryIndex
from tests.support.waiting import eventually

Make = Callable[[], Index]


@pytest.fixture(params=["memory", "rocks"])
def index(request: pytest.FixtureRequest, tmp_path: Path) -> Index:
    return MemoryIndex() if request.param == "memory" else RocksIndex(tmp_path / "index")


def place(offset: int, length: int = 10) -> Location:
    return Location(FileId(2), offset, length)


def add(ledger: int, entry: int, location: Location) -> tuple[LedgerId, EntryId, Location]:
    return LedgerId(ledger), EntryId(entry), location


def test_ranges_are_contiguous_and_limited(index: Index) -> None:
    index.write(IndexBatch(locations=[add(7, n, place(n)) for n in (0, 1, 2, 4, 5)]))
    index.write(IndexBatch(locations=[add(8, 3, place(99))]))
    locate = index.locate
    assert locate(LedgerId(7), EntryId(0), 10, 1000) == [place(0), place(1), place(2)]
    assert locate(LedgerId(7), EntryId(4), 10, 1000) == [place(4), place(5)]
    assert locate(LedgerId(7), EntryId(0), 2, 1000) == [place(0), place(1)]
    assert locate(LedgerId(7), EntryId(0), 10, 5) == [place(0)]
    assert locate(LedgerId(7), EntryId(3), 10, 1000) == []
    assert locate(LedgerId(7), EntryId(0), 1, 0) == [place(0)]
    assert index.last_entry(LedgerId(7)) == 5
    assert index.last_entry(LedgerId(6)) == -1
    assert index.last_entry(LedgerId(9)) == -1
    assert list(index.ledgers()) == [7, 8]


def test_a_filtered_range_ends_at_its_first_missing_entry(index: Index) -> None:
    index.write(IndexBatch(locations=[add(7, n, place(n)) for n in (0, 1, 2, 4, 5, 9)]))
    stripes = StripeFilter(stripe_entries=2, ensemble_size=2, mask=1)

    assert index.locate(7, 1, 10, 1000, stripes) == [place(1), place(4), place(5)]


def test_states_usage_and_position(index: Index) -> None:
    assert index.position() is None
    index.write(
        IndexBatch(
            states={LedgerId(7): b"a", LedgerId(300): b"b"},
            usage={(FileId(2), LedgerId(7)): 100, (FileId(4), LedgerId(7)): 5},
            node_state=b"n",
            files=b"f",
            position=LogPosition(FileId(2), 1234),
        )
    )
    index.write(IndexBatch(usage={(FileId(2), LedgerId(7)): 0}))
    assert index.state(LedgerId(7)) == b"a"
    assert index.state(LedgerId(8)) is None
    assert list(index.states()) == [(7, b"a"), (300, b"b")]
    assert list(index.usage_of_ledger(7)) == [(4, 5)]
    assert list(index.usage_of_file(4)) == [(7, 5)]
    assert (index.usage(2, 7), index.usage(4, 7)) == (0, 5)
    assert (index.node_state(), index.files()) == (b"n", b"f")
    assert index.position() == LogPosition(FileId(2), 1234)


def test_forgetting_a_ledger_leaves_its_neighbours_and_its_tombstone(index: Index) -> None:
    for ledger in (6, 7, 8):
        index.write(
            IndexBatch(
                locations=[add(ledger, n, place(n)) for n in range(3)],
                states={LedgerId(ledger): b"s"},
            )
        )
    index.write(IndexBatch(forgotten=[LedgerId(7)]))
    assert list(index.ledgers()) == [6, 8]
    assert index.locate(LedgerId(7), EntryId(0), 1, 0) == []
    assert index.state(LedgerId(7)) == b"s"
    index.write(IndexBatch(pruned=[LedgerId(7)]))
    assert index.state(LedgerId(7)) is None


def test_random_operations_agree(tmp_path: Path) -> None:
    chance = random.Random(5)
    memory, rocks = MemoryIndex(), RocksIndex(tmp_path / "index")
    for _ in range(200):
        batch = IndexBatch()
        for _ in range(chance.randrange(5)):
            batch.locations.append(
                add(chance.randrange(4), chance.randrange(20), place(chance.randrange(999)))
            )
        if chance.random() < 0.05:
            batch.forgotten.append(LedgerId(chance.randrange(4)))
        for one in (memory, rocks):
            one.write(batch)
    rocks.close()
    rocks = RocksIndex(tmp_path / "index")
    for ledger in range(5):
        lid = LedgerId(ledger)
        assert memory.last_entry(lid) == rocks.last_entry(lid)
        for first in range(21):
            arguments = (lid, EntryId(first), 6, 50)
            assert memory.locate(*arguments) == rocks.locate(*arguments)
    assert [*memory.ledgers()] == [*rocks.ledgers()]
    rocks.close()


def test_a_damaged_rocks_index_is_set_aside(tmp_path: Path) -> None:
    index = RocksIndex(tmp_path / "index")
    index.write(IndexBatch(position=LogPosition(FileId(2), 1)))
    index.close()
    (tmp_path / "index" / "CURRENT").write_bytes(b"garbage")
    again = RocksIndex(tmp_path / "index")
    assert again.position() is None
    assert (tmp_path / "index.damaged").is_dir()
    again.close()


def test_an_index_that_has_lost_a_flush_is_set_aside(tmp_path: Path) -> None:
    """RocksDB takes a shortened manifest for a torn write, and opens in an earlier state."""
    index = RocksIndex(tmp_path / "live")
    for offset in (1, 2):
        (manifest,) = (tmp_path / "live").glob("MANIFEST*")
        size_before = manifest.stat().st_size
        index.write(IndexBatch(position=LogPosition(FileId(2), offset)))
        index.flush()
    index.close()
    os.truncate(manifest, size_before + 3)

    again = RocksIndex(tmp_path / "live")

    assert again.position() is None
    assert (tmp_path / "live.damaged").is_dir()
    again.close()


def test_a_memory_crash_keeps_a_prefix_of_the_unflushed_batches() -> None:
    index = MemoryIndex()
    for offset in range(4):
        index.write(IndexBatch(position=LogPosition(FileId(2), offset)))
        if offset == 0:
            index.flush()
    assert index.unflushed_batches == 3
    assert index.crash(0).position() == (2, 0)
    assert index.crash(2).position() == (2, 2)


def _many(entries: int = 3000) -> IndexBatch:
    batch = IndexBatch(position=LogPosition(FileId(2), 300_000))
    for ledger in (5, 6, 7):
        batch.locations += [add(ledger, n, place(n * 100)) for n in range(entries)]
    return batch


def test_R16_a_part_that_cannot_be_read_is_no_end(tmp_path: Path) -> None:
    index = RocksIndex(tmp_path / "index")
    index.write(_many())
    index.close()
    table = max((tmp_path / "index").glob("*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    for at in range(2000, int(len(content) * 0.8), 500):
        content[at] ^= 0xFF
    table.write_bytes(content)

    index = RocksIndex(tmp_path / "index")
    asked: list[Callable[[], object]] = [
        lambda: index.last_entry(LedgerId(6)),
        lambda: list(index.ledgers()),
        lambda: index.locate(LedgerId(6), EntryId(1500), 10, 1 << 20),
        lambda: index.locate(LedgerId(6), EntryId(1500), 1, 0),
    ]
    for ask in asked:
        with pytest.raises(CorruptRecord, match="cannot be read"):
            ask()
    index.close()
    index = RocksIndex(tmp_path / "index")
    assert index.position() is None, "the next start builds it anew from the log"
    index.close()


@pytest.mark.extended
def test_an_index_whose_compaction_found_damage_closes_without_an_error(tmp_path: Path) -> None:
    """Otherwise a bookie would exit with an error, although its next start rebuilds the index."""
    index = RocksIndex(tmp_path / "index")
    index.write(_many())
    index.flush()
    (table,) = (tmp_path / "index").glob("*.sst")
    with table.open("r+b") as opened:
        opened.seek(2000)
        opened.write(b"damage")
    with pytest.raises(CorruptRecord):
        for _ in range(200):
            index.write(_many())
            index.flush()

    index.close()

    index = RocksIndex(tmp_path / "index")
    assert index.position() is None
    index.close()


def test_damage_is_distinguished_from_what_passes(tmp_path: Path) -> None:
    """The folder's name says nothing, whatever is in it."""
    folder = tmp_path / "While lock file, Too many open files" / "index"
    index = RocksIndex(folder)
    index.write(IndexBatch(position=LogPosition(FileId(2), 9)))
    with pytest.raises(DiskFailure, match="in use by another process"):
        RocksIndex(folder)
    index.close()
    with _descriptors_left(6), pytest.raises(OutOfResources, match="ulimit"):
        RocksIndex(folder)
    index = RocksIndex(folder)
    assert index.position() == LogPosition(FileId(2), 9), "it was not taken for damaged"
    index.close()
    for manifest in folder.glob("MANIFEST*"):
        manifest.write_bytes(b"\xff" * 200)
    index = RocksIndex(folder)
    assert index.position() is None
    index.close()


async def test_a_file_that_cannot_be_opened_again_is_not_damaged(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    file = await disk.create("log-1")
    await file.append_and_sync([b"content"])
    file.release_descriptor()
    with _descriptors_left(0), pytest.raises(OutOfResources):
        file.read_at(0, 7)
    assert file.read_at(0, 7) == b"content"
    file.close()
    disk.close()


@contextmanager
def _descriptors_left(count: int) -> Iterator[None]:
    """Until the end of the block this process can open so many files more."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    opened = len(os.listdir("/dev/fd"))
    resource.setrlimit(resource.RLIMIT_NOFILE, (opened + count, limits[1]))
    held: list[int] = []
    try:
        with suppress(OSError):
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(min(count, len(held))):
            os.close(held.pop())
        yield
    finally:
        for descriptor in held:
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.extended
async def test_an_index_that_could_not_be_flushed_takes_writes_again(tmp_path: Path) -> None:
    """The library takes none after an error; what it loses by being opened anew is in the log."""
    it = Harness(dataclasses.replace(LIMITS, cache_bytes=0, space_check_interval_s=0.01))
    it.index = RocksIndex(tmp_path / "index")  # type: ignore[assignment]
    it.storage = it._new()
    await it.storage.start()
    await it.fill(50)
    await it.indexed()
    with _descriptors_left(0), pytest.raises(OutOfResources):
        it.index.flush()
    await it.add(request(50))
    await it.indexed()
    await eventually(
        lambda: not it.storage.indexer.failing and (not it.storage.space.read_only), timeout_s=10
    )
    assert await it.bodies(0, 100) == [request(n).body for n in range(51)]
    assert (await it.read(51)).status is Status.NO_ENTRY
    await it.fill(1, first=51)
    await it.storage.stop()
    it.index.close()


def test_an_index_returns_nothing_while_it_lacks_what_the_log_has(tmp_path: Path) -> None:
    index, reached = RocksIndex(tmp_path / "index"), LogPosition(FileId(2), 300_000)
    index.reopen(reached)
    with pytest.raises(CorruptRecord, match="try again soon"):
        index.locate(LedgerId(5), EntryId(0), 1, 0)
    with pytest.raises(CorruptRecord):
        index.write(IndexBatch())
    repeated = _many(3)
    repeated.is_repeated = True
    index.write(repeated)
    assert index.last_entry(LedgerId(5)) == 2
    index.close()


def test_the_size_of_a_group_counts_once(index: Index) -> None:
    places = [place(number // 3) for number in range(9)]
    index.write(IndexBatch(locations=[add(7, *numbered) for numbered in enumerate(places)]))

    assert index.locate(LedgerId(7), EntryId(0), 10, 20) == places[:6]
    assert index.locate(LedgerId(7), EntryId(1), 10, 5) == places[1:3]
    assert index.locate(LedgerId(7), EntryId(0), 4, 20) == places[:4]


@pytest.mark.parametrize("entry_ids", [range(3, 5), range(250, 256), range(65_000, 66_024)])
def test_a_group_has_a_key_for_each_of_its_entries_and_no_other(index: Index, entry_ids) -> None:
    index.write(IndexBatch(groups=[(LedgerId(7), entry_ids, place(1))]))

    assert index.locate(7, entry_ids.start, 2_000, 99) == [place(1)] * len(entry_ids)
    assert index.locate(7, entry_ids.start - 1, 1, 0) == []
    assert index.last_entry(7) == entry_ids[-1]


async def test_sums_are_computed_again_after_an_older_release_has_run(tmp_path: Path) -> None:
    index = RocksIndex(tmp_path / "index")
    usage = Usage()
    await usage.load(index)
    usage.write(IndexBatch(added_bytes={(2, 7): 10, (4, 8): 20}, position=LogPosition(4, 1)))
    older = index._files._opened()
    del older[struct.pack(">cQQ", b"u", 2, 7)]
    older[struct.pack(">cQQ", b"u", 4, 9)] = struct.pack(">Q", 5)
    older[b"p"] = struct.pack(">QQ", 6, 1)

    await usage.load(index)
    assert usage.total_bytes == 25
    usage.write(IndexBatch(forgotten=[7, 9]))

    assert await index.file_bytes() == {4: 20}
    index.close()


async def test_a_prefetch_loads_every_block_that_a_lookup_needs(tmp_path: Path) -> None:
    index = RocksIndex(tmp_path / "index")
    index.write(_many())
    index.close()
    index = RocksIndex(tmp_path / "index")

    await index.prefetch(6, range(500, 1500))
    (table,) = (tmp_path / "index").glob("*.sst")
    table.write_bytes(b"")

    assert len(index.locate(6, 500, 1000, 1 << 20)) == 1000
    index.close()


async def test_R16_a_reopened_index_gets_back_the_start_of_a_half_indexed_commit() -> None:
    it = Harness(dataclasses.replace(LIMITS, cache_bytes=0, index_batch_records=2))
    await it.storage.start()

    def fail_next_time(batch: IndexBatch) -> None:
        if batch.locations:
            it.index.write = Mock(side_effect=OutOfResources("too many open files"))

    it.index.write = fail_next_time
    await it.fill(5)
    await eventually(lambda: it.storage.indexer.failing)
    del it.index.write
    await it.storage.indexer.retry()
    await it.indexed()

    assert len(await it.bodies(0, 5)) == 5
    await it.storage.stop()


@pytest.mark.parametrize("entries", [1, 128, 129, 1_000])
def test_a_forgotten_ledger_loses_all_entries_also_those_of_its_batch(
    index: Index, entries
) -> None:
    index.write(IndexBatch(groups=[(one, range(entries), place(0)) for one in (6, 7, 8)]))

    later = [(7, range(entries, entries + 2), place(1))]
    index.write(IndexBatch(groups=later, locations=[add(7, 5_000, place(2))], forgotten=[7, 9]))

    assert [*index.ledgers()] == [6, 8]
    assert [index.last_entry(one) for one in (6, 7, 8)] == [entries - 1, -1, entries - 1]


@pytest.mark.parametrize(("entries", "flushes"), [(0, 0), (3, 0), (130, 2)])
def test_few_deleted_ranges_wait_for_a_flush(tmp_path: Path, monkeypatch, entries, flushes) -> None:
    """RocksDB sorts them again after each write, which would make deletions quadratic."""
    index, ledgers = RocksIndex(tmp_path / "index"), range(1_100)
    index.write(IndexBatch(groups=[(one, range(entries), place(0)) for one in ledgers]))
    calls = Mock()
    monkeypatch.setattr("bookie.rocks_index.WriteBatch", lambda **_: calls)
    monkeypatch.setattr(index._files, "write", lambda *_: None)
    monkeypatch.setattr(index, "flush_soon", calls.flush_soon)

    for one in ledgers:
        index.write(IndexBatch(forgotten=[one]))

    assert calls.flush_soon.call_count == flushes
    assert calls.delete_range.call_count == (len(ledgers) if flushes else 0)
