"""A byte is flipped in each kind of file of a bookie, on a real disk with RocksDB."""

import asyncio
import os
import shutil
from contextlib import AsyncExitStack, suppress

import pytest

from bookie.checksummed import verified, with_checksum
from bookie.log_files import file_name
from bookie.record import FILE_HEADER_BYTES, RECORD_HEADER_BYTES, RecordKind
from bookie.scan import FoundCommit, scan_file
from ledger.wire import NEGATIVES, ReadRequest, Status
from magnetar.errors import InvalidFrame, StorageError
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.bookie_marks import BookieMark, decode_mark, encode_mark
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.ledgers import Fragment, LedgerMetadata, LedgerRepository, LedgerState
from metadata.restorations import Restorations
from server.storage_parts import Bookie, _running_bookie
from serverlib.runtime.tcp import TcpNetwork
from tests.bookie.harness import request
from tests.support.file_faults import IO_ERROR, unreadable
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

ENTRIES = 20
SETTINGS = {
    "repair.check_interval_s": 0.03,
    "repair.scrub_interval_s": 0.01,
    "mark_interval_s": 0.01,
    "repair.close_timeout_s": 0.01,
}


async def add(node, entry):
    answer = asyncio.get_running_loop().create_future()
    node.storage.add(entry, answer.set_result)
    return await answer


class Victim:
    """Has ledger 0 in a compacted run, 1 with its fence in an old log file, and the open ledger 2
    in the current file and the cache."""

    def __init__(self, folder, store):
        self.folder, self.store = folder, store
        self._running = AsyncExitStack()
        self.stop = self._running.aclose

    async def start(self):
        settings = Bookie("", 0, self.folder, Address("127.0.0.1", 0), None, settings=SETTINGS)
        self.node = await self._running.enter_async_context(
            _running_bookie(settings, self.store, TcpNetwork(), SystemClock())
        )

    async def fill(self, other):
        await self._write(other, LedgerState.CLOSED, ENTRIES - 1)
        assert await self.node._compactor.rewrite(self.node.storage.log.active_file_id)
        await self._write(other, LedgerState.CLOSED, ENTRIES - 1)
        await self.node.storage.read(ReadRequest(1, 0, 1, 1, fence=True))
        await self.stop()
        await self.start()
        await self._write(other, LedgerState.OPEN, -1)
        await eventually((self.folder / "log/scrub.json").exists)

    async def _write(self, other, state, last_entry):
        records, nodes = LedgerRepository(self.store), (self.node, other)
        ledger = await records.allocate()
        await asyncio.gather(
            *(
                add(node, request(entry, ledger=ledger, lac=entry - 1))
                for node in nodes
                for entry in range(ENTRIES)
            )
        )
        fragment = Fragment(0, tuple(node.settings.bookie_id for node in nodes))
        await records.create(LedgerMetadata(ledger, 2, 2, 2, state, (fragment,), last_entry))

    def scan(self):
        files = self.node.storage.files
        return [found for one in files.ids() for found in scan_file(files[one], one)]

    async def served(self):
        """Counts the entries that it serves; it must neither falsify nor deny the others."""
        count = 0
        for ledger in range(3):
            for entry in range(ENTRIES):
                reply = await self.node.storage.read(ReadRequest(ledger, entry, 1, 1))
                assert reply.status not in NEGATIVES
                for found in reply.entries:
                    assert found.body == request(entry, ledger=ledger).body
                    count += 1
        return count

    async def scrubbed(self):
        node = self.node
        await eventually(lambda: node.ready and not node.storage.states.node_state.in_limbo)
        wanted = node.repair_status.scrubs + 2
        await eventually(lambda: node.ready and node.repair_status.scrubs >= wanted)


@pytest.fixture
async def victim(tmp_path):
    embedded = EmbeddedStore.open(None)
    victim, other = (Victim(tmp_path / name, embedded.open_session()) for name in "ab")
    await initialize_cluster(victim.store, random_bytes=bytes, clock=SystemClock())
    async with AsyncExitStack() as stack:
        stack.push_async_callback(embedded.close)
        for bookie in (other, victim):
            stack.push_async_callback(bookie.stop)
            await bookie.start()
        await victim.fill(other.node)
        yield victim


def in_record(kind, ledger, offset):
    def place(folder, commits):
        *_, (commit, record) = (
            (commit, record)
            for commit in commits
            for record in commit.records
            if (record.header.kind, record.header.ledger_id) == (kind, ledger)
        )
        return folder / "log" / file_name(commit.file_id), record.offset + offset

    return place


def in_file(pattern, where, pick=min):
    """`where` is an offset, or the bytes before the place."""

    def place(folder, _commits):
        # RocksDB may have created a table that it has not written yet.
        file = pick(one for one in folder.glob(pattern) if one.stat().st_size)
        content = file.read_bytes()
        offset = where if isinstance(where, int) else content.index(where) + len(where)
        return file, offset % len(content)

    return place


def flip(file, offset):
    with file.open("r+b") as opened:
        byte = opened.read()[offset]
        opened.seek(offset)
        opened.write(bytes([byte ^ 4]))


PLACES = {
    "file header": in_file("log/log-*", 20),
    "commit header": in_file("log/log-*", FILE_HEADER_BYTES + 9),
    "last commit": in_file("log/log-*", -1, max),
    "entry header": in_record(RecordKind.ADD, 1, 9),
    "entry": in_record(RecordKind.ADD, 1, RECORD_HEADER_BYTES),
    "unconfirmed entry": in_record(RecordKind.ADD, 2, RECORD_HEADER_BYTES),
    "fence header": in_record(RecordKind.LEDGER_STATE, 1, 9),
    "fence": in_record(RecordKind.LEDGER_STATE, 1, RECORD_HEADER_BYTES + 1),
    "node state": in_record(RecordKind.NODE_STATE, 0, RECORD_HEADER_BYTES + 1),
    "list of files": in_record(RecordKind.FILES, 0, RECORD_HEADER_BYTES + 11),
    "run header": in_file("log/run-*", FILE_HEADER_BYTES + 9),
    "run entry": in_record(RecordKind.ADD, 0, RECORD_HEADER_BYTES),
    "cookie name": in_file("log/cookie.json", b'"bookie-'),
    "cookie syntax": in_file("log/cookie.json", 0),
    "cookie instance": in_file("log/cookie.json", b'"instance": "'),
    "name": in_file("bookie-id", 9),
    "told file": in_file("log/told.json", b'"file":'),
    "told ledger": in_file("log/told.json", b'"next_ledger":'),
    "scrub position": in_file("log/scrub.json", b'"started_ms":'),
    "index table": in_file("index/*.sst", 30, max),
    "index footer": in_file("index/*.sst", -3, max),
    "index manifest": in_file("index/MANIFEST-*", 20, max),
    "index current": in_file("index/CURRENT", 10),
    "index options": in_file("index/OPTIONS-*", b"[DBOpt", max),
    "index identity": in_file("index/IDENTITY", 3),
    "index library": in_file("index/*.json", 3),
}
QUICK = {"fence header", "unconfirmed entry", "index table"}


@pytest.mark.parametrize("running", [True, False], ids=["running", "stopped"])
@pytest.mark.parametrize(
    "place",
    [pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in PLACES],
)
async def test_a_flipped_byte_is_never_served_and_is_repaired(victim, place, running):
    name, commits = victim.node.settings.bookie_id, victim.scan()
    cookie = (victim.folder / "log/cookie.json").read_bytes()
    if not running:
        await victim.stop()
    flip(*PLACES[place](victim.folder, commits))
    if not running:
        await victim.start()

    await victim.served()
    await victim.scrubbed()

    assert await victim.served() == 3 * ENTRIES
    assert all(isinstance(found, FoundCommit) and found.is_intact for found in victim.scan())
    assert sum(victim.node.storage.index.verify())
    assert (victim.folder / "log/cookie.json").read_bytes() == cookie
    # The log alone must have everything again.
    await victim.stop()
    for small in ("told.json", "scrub.json"):
        verified((victim.folder / "log" / small).read_bytes())
    (victim.folder / "index.unreadable").touch()
    await victim.start()
    assert not victim.node.storage.outcome.limbo
    assert await victim.served() == 3 * ENTRIES
    assert await add(victim.node, request(ENTRIES, ledger=1)) is Status.FENCED
    assert (victim.folder / "bookie-id").read_text().strip() == name
    assert not (await Restorations(victim.store).read()).end


@pytest.mark.parametrize("name", ["cookie.json", "told.json"])
async def test_an_unreadable_small_file_is_written_again_and_stops_no_scrub(victim, name):
    file = victim.folder / "log" / name
    with file.open("rb") as old, unreadable(file):
        await victim.scrubbed()
        await eventually(lambda: os.fstat(old.fileno()).st_nlink == 0)

    await victim.stop()
    await victim.start()
    assert await victim.served() == 3 * ENTRIES


@pytest.mark.parametrize("name", ["cookie.json", "told.json"])
async def test_an_unreadable_small_file_stops_the_start_and_is_kept(victim, name):
    await victim.stop()
    content = (file := victim.folder / "log" / name).read_bytes()

    with unreadable(file), pytest.raises(StorageError, match=f"cannot read log/{name}: {IO_ERROR}"):
        await victim.start()

    assert file.read_bytes() == content


async def test_a_start_that_finds_the_index_damaged_rebuilds_it(victim):
    """Opening the index does not read the damaged block. The replay does, for a damaged entry."""
    index, before_crash = victim.folder / "index", victim.folder / "copy"
    later = await LedgerRepository(victim.store).allocate()
    await asyncio.gather(*(add(victim.node, request(n, ledger=later)) for n in range(2000)))
    await victim.stop()
    shutil.copytree(index, before_crash)
    await victim.start()
    assert await add(victim.node, request(ENTRIES, ledger=2)) is Status.OK
    commits = victim.scan()
    await victim.stop()
    flip(*PLACES["unconfirmed entry"](victim.folder, commits))
    shutil.rmtree(index)
    before_crash.rename(index)
    flip(max(index.glob("*.sst"), key=lambda file: file.stat().st_size), 30)

    await victim.start()

    assert victim.node.storage.outcome.index_rebuilt
    assert await victim.served() == 3 * ENTRIES


def test_no_flipped_bit_changes_what_a_small_file_says():
    mark = BookieMark(12, 3456, 78)
    content = with_checksum(encode_mark(mark))
    assert decode_mark(content) == decode_mark(verified(encode_mark(mark))) == mark

    for bit in range(8 * len(content)):
        flipped = (int.from_bytes(content) ^ 1 << bit).to_bytes(len(content))
        with suppress(InvalidFrame):
            assert decode_mark(verified(flipped)) == mark
