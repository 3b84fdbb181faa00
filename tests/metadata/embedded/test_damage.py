"""The embedded store tells a damaged log from a torn last write."""

import shutil

import pytest

from magnetar.errors import CorruptRecord
from metadata.embedded.rocks_backend import RocksBackend
from metadata.embedded.store import Batch
from metadata.rocks import CONFIRMED, RocksFolder
from tests.support.file_faults import IO_ERROR, recorded_syncs, unreadable

NODES = 5


async def write(backend, number):
    await backend.write(Batch({f"/node-{number}": (b"value", 0, 0)}, {}, 1))


async def nodes_in(folder):
    backend = RocksBackend(folder)
    try:
        return len(backend.load().nodes)
    finally:
        await backend.close()


def files_of(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.fixture
async def killed(tmp_path):
    """Return the files as a kill leaves them, their log, and the bytes of one more write."""
    live, folder = tmp_path / "live", tmp_path / "killed"
    backend = RocksBackend(live)
    for number in range(NODES):
        await write(backend, number)
    shutil.copytree(live, folder)
    await write(backend, NODES)
    (log,) = folder.glob("*.log")
    last_write = (live / log.name).read_bytes()[log.stat().st_size :]
    await backend.close()
    return folder, log, last_write


def flipped(content, place):
    return content[:place] + bytes([content[place] ^ 0x40]) + content[place + 1 :]


@pytest.mark.parametrize(
    "damage",
    [
        lambda log: flipped(log, log.index(b"node-1")),
        lambda log: flipped(log, log.index(b"node-4")),
        lambda log: flipped(log, len(log) // NODES + 5),
        lambda log: log[: len(log) // NODES] + bytes(16) + log[len(log) // NODES + 16 :],
        lambda log: log[: len(log) // 2],
    ],
    ids=["a record", "the last record", "a length", "zeros", "cut"],
)
async def test_a_damaged_log_is_refused_and_kept(killed, damage):
    folder, log, _ = killed
    log.write_bytes(damage(log.read_bytes()))
    before = files_of(folder)

    with pytest.raises(CorruptRecord, match=f"is damaged.*Restore a backup.*{CONFIRMED}"):
        RocksBackend(folder)

    assert files_of(folder) == before


@pytest.mark.parametrize("name", ["*.log", "CURRENT"])
async def test_a_missing_file_is_refused(killed, name):
    (path,) = killed[0].glob(name)
    path.unlink()

    with pytest.raises(CorruptRecord):
        RocksBackend(killed[0])


@pytest.mark.parametrize(
    "tear",
    [
        lambda last: last[:3],
        lambda last: last[:-9],
        lambda last: last[:20].ljust(len(last), b"\0"),
        lambda last: bytes(len(last)),
    ],
    ids=["header", "body", "unwritten end", "unwritten"],
)
async def test_a_torn_last_write_is_dropped(killed, tear):
    folder, log, last_write = killed
    log.write_bytes(log.read_bytes() + tear(last_write))

    assert [await nodes_in(folder), await nodes_in(folder)] == [NODES, NODES]


async def test_a_folder_of_an_earlier_release_is_checked_too(killed):
    folder, log, last_write = killed
    (folder / CONFIRMED).unlink()
    whole = log.read_bytes()

    log.write_bytes(flipped(whole, whole.index(b"node-1")))
    with pytest.raises(CorruptRecord):
        RocksBackend(folder)

    log.write_bytes(whole + last_write[:-9])
    assert await nodes_in(folder) == NODES


async def test_an_operator_can_give_up_what_follows_the_damage(killed):
    folder, log, _ = killed
    log.write_bytes(flipped(log.read_bytes(), log.read_bytes().index(b"node-2")))

    (folder / CONFIRMED).write_bytes(b"")

    assert await nodes_in(folder) == 2


async def test_an_unreadable_count_of_changes_does_not_excuse_a_short_log(killed):
    folder, log, _ = killed
    log.write_bytes(log.read_bytes()[:100])
    before = files_of(folder)

    with unreadable(folder / CONFIRMED), pytest.raises(CorruptRecord) as refusal:
        RocksBackend(folder)

    assert refusal.match(f"{IO_ERROR}.*{CONFIRMED}.*check the disk")
    assert "gives up" not in str(refusal.value)
    assert files_of(folder) == before


def test_reopening_after_a_failed_write_drops_no_damaged_log(killed, tmp_path):
    folder, log, _ = killed
    log.write_bytes(flipped(log.read_bytes(), log.read_bytes().index(b"node-1")))
    files = RocksFolder(reopened := tmp_path / "reopened", write_buffer_bytes=1 << 20)
    files.close()
    shutil.rmtree(reopened)
    shutil.copytree(folder, reopened)  # after a failed write, closing flushes nothing

    with pytest.raises(CorruptRecord, match="is damaged"):
        files.reopen()

    assert files_of(reopened) == files_of(folder)


async def test_a_new_folder_is_synced_in_its_parent(tmp_path):
    with recorded_syncs() as synced:
        await nodes_in(tmp_path / "new")

    assert tmp_path in synced
