"""The embedded store: sessions, determinism, durability and group commit."""

import asyncio
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from magnetar.errors import ConnectionLoss, DiskFailure, NotFound, SessionExpired
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.disk import DiskFull, OutOfResources
from metadata.embedded import store as embedded
from metadata.embedded.store import Batch, EmbeddedStore, StoredState
from metadata.paths import topic_generation
from metadata.store import SessionState
from tests.metadata.waiting import Signal, States

CONNECTED, SUSPENDED, LOST = SessionState.CONNECTED, SessionState.SUSPENDED, SessionState.LOST


async def test_an_expired_session_loses_its_ephemerals_and_is_renewed() -> None:
    store = EmbeddedStore.open(None)
    session, other = store.open_session(), store.open_session()
    states, watcher = States(session), Signal()
    await session.create("/live", b"", ephemeral=True)
    session.watch("/kept", watcher)
    first_id = session.session_id

    session.expire()

    assert states.seen == [LOST]
    with pytest.raises(SessionExpired):
        await session.get("/")
    with pytest.raises(NotFound):
        await other.get("/live")
    await states.reach(CONNECTED)
    assert session.session_id != first_id
    await watcher.fired()
    await session.create("/live", b"again", ephemeral=True)


async def test_a_suspended_session_keeps_its_ephemerals() -> None:
    store = EmbeddedStore.open(None)
    session, other = store.open_session(), store.open_session()
    states, watcher = States(session), Signal()
    await session.create("/live", b"", ephemeral=True)
    session.watch("/live", watcher)

    session.suspend()
    with pytest.raises(ConnectionLoss):
        await session.put("/live", b"new", 0)
    session.resume()

    assert states.seen == [SUSPENDED, CONNECTED]
    assert (await other.get("/live")).version == 0
    await watcher.fired()


async def test_in_memory_nothing_suspends_and_no_thread_starts() -> None:
    threads_before = set(threading.enumerate())
    session = EmbeddedStore.open(None).open_session()

    for call in (session.create("/a", b""), session.put("/a", b"x", 0), session.get("/a")):
        with pytest.raises(StopIteration):
            call.send(None)

    assert set(threading.enumerate()) <= threads_before


def test_the_package_is_importable_without_its_heavy_libraries() -> None:
    program = (
        "import sys, metadata.embedded.store, metadata.served.client, metadata.open,"
        " metadata.cluster,"
        "metadata.ledgers, metadata.topics, metadata.bookies, metadata.brokers\n"
        "sys.exit(any(name in sys.modules for name in ('rocksdict', 'kazoo', 'grpc')))"
    )

    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


async def test_what_was_confirmed_is_there_after_a_reopening(tmp_path: Path) -> None:
    store = EmbeddedStore.open(tmp_path)
    session = store.open_session()
    await session.create("/a/b", b"zero")
    await session.put("/a/b", b"one", 0)
    await session.create("/a/gone", b"")
    await session.delete("/a/gone")
    await store.close()

    store = EmbeddedStore.open(tmp_path)
    session = store.open_session()

    assert await session.children("/a") == ["b"]
    assert (await session.get("/a/b")).value == b"one"
    assert await session.put("/a/b", b"two", 1) == 2
    await store.close()


async def test_local_sessions_end_with_their_process(tmp_path: Path) -> None:
    store = EmbeddedStore.open(tmp_path)
    session = store.open_session()
    await session.create("/live", b"", ephemeral=True)
    await session.create("/kept", b"")
    _crash(store)

    store = EmbeddedStore.open(tmp_path)

    with pytest.raises(NotFound):
        await store.open_session().get("/live")
    await store.open_session().get("/kept")
    await store.close()


async def test_remote_sessions_outlive_a_restart_until_their_timeout(tmp_path: Path) -> None:
    store = EmbeddedStore.open(tmp_path)
    remote_id = store.open_remote_session(0.3)
    await store.change(lambda tree: tree.create("/live", b"", remote_id))
    _crash(store)

    store = EmbeddedStore.open(tmp_path)
    session, watcher = store.open_session(), Signal()
    session.watch("/live", watcher)

    assert (await session.get("/live")).value == b""
    assert store.touch(remote_id) == 0.3
    assert session.session_id > remote_id
    await watcher.fired()
    with pytest.raises(NotFound):
        await session.get("/live")
    assert store.touch(remote_id) is None
    await store.close()


def _crash(store: EmbeddedStore) -> None:
    """End without closing sessions; the file lock has to be freed within one process."""
    assert store._backend is not None
    store._backend._files.close()  # type: ignore[attr-defined]


async def test_a_directory_belongs_to_one_process(tmp_path: Path) -> None:
    store = EmbeddedStore.open(tmp_path)

    with pytest.raises(DiskFailure, match="is in use by another process"):
        EmbeddedStore.open(tmp_path)

    await store.close()


class GatedBackend:
    """Makes batches durable when told to."""

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self.begun = asyncio.Event()
        self.gate = asyncio.Semaphore(0)
        self.fails = False

    def load(self) -> StoredState:
        return StoredState({}, {}, 1)

    async def write(self, batch: Batch) -> None:
        self.batches.append(batch)
        self.begun.set()
        await self.gate.acquire()
        if self.fails:
            raise DiskFailure("a disk of a test")

    async def close(self) -> None:
        return


async def test_nobody_sees_what_is_not_durable() -> None:
    backend = GatedBackend()
    session = EmbeddedStore(backend, SystemClock()).open_session()
    watcher = Signal()
    session.watch("/a", watcher)

    creating = asyncio.create_task(session.create("/a", b""))
    await backend.begun.wait()
    reading = asyncio.create_task(session.get("/a"))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not creating.done() and not reading.done() and watcher.count == 0

    backend.gate.release()
    await asyncio.gather(creating, reading)
    await watcher.fired()


async def test_a_read_waits_only_for_the_collected_changes_that_it_would_see() -> None:
    backend = GatedBackend()
    session = EmbeddedStore(backend, SystemClock()).open_session()
    backend.gate.release()
    await session.create("/a/old", b"")

    calls = session.create("/a/new", b""), session.get("/a/new"), session.children("/a")
    waiting = [asyncio.create_task(call) for call in (*calls, session.get("/"))]
    other = asyncio.create_task(session.get("/a/old"))
    await settle()

    assert other.done()
    assert not any(task.done() for task in waiting)
    backend.gate.release()
    await asyncio.gather(*waiting)


async def test_a_signal_needs_no_sync_but_does_not_overtake_a_change() -> None:
    backend, watcher = GatedBackend(), Signal()
    session = EmbeddedStore(backend, SystemClock()).open_session()
    backend.gate.release()
    await session.create(path := topic_generation("t", "n"), b"")
    session.watch(path, watcher)
    await session.put(path, b"", 0)
    await watcher.fired()
    assert len(backend.batches) == 1

    signalling = asyncio.gather(session.create("/a", b""), session.put(path, b"", 1))
    await settle()

    assert watcher.count == 1
    backend.gate.release()
    await signalling


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_writes_that_come_during_a_sync_share_the_next() -> None:
    backend = GatedBackend()
    session = EmbeddedStore(backend, SystemClock()).open_session()
    first = asyncio.create_task(session.create("/first", b""))
    await backend.begun.wait()

    others = [asyncio.create_task(session.create(f"/{n}", b"")) for n in range(20)]
    backend.gate.release()
    backend.gate.release()
    await asyncio.gather(first, *others)

    assert [len(batch.nodes) for batch in backend.batches] == [1, 20]


async def test_a_failed_write_fails_everything_after_it() -> None:
    backend = GatedBackend()
    session = EmbeddedStore(backend, SystemClock()).open_session()
    backend.fails = True
    backend.gate.release()

    with pytest.raises(DiskFailure):
        await session.create("/a", b"")
    with pytest.raises(DiskFailure):
        await session.get("/a")


class FullBackend(GatedBackend):
    """Has no free space until the test frees it."""

    def __init__(self) -> None:
        super().__init__()
        self.full = True

    async def write(self, batch: Batch) -> None:
        await asyncio.sleep(0)
        if self.full:
            raise DiskFull("the disk of a test is full")
        self.batches.append(batch)


async def test_a_full_disk_is_reported_and_heals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(embedded, "WRITE_RETRY_S", 0.001)
    backend, fatal = FullBackend(), list[BaseException]()
    store = EmbeddedStore(backend, SystemClock(), fatal.append)
    session, watcher = store.open_session(), Signal()
    session.watch("/a", watcher)

    with pytest.raises(ConnectionLoss, match="the disk of a test is full"):
        await session.create("/a", b"kept")
    assert "full" in store.problem
    with pytest.raises(ConnectionLoss, match="cannot be written now"):
        await session.create("/b", b"")
    backend.full = False
    await watcher.fired()

    assert store.problem == ""
    assert (await session.get("/a")).value == b"kept", "it was applied, as it might have been"
    await session.create("/b", b"")
    await store.close()
    assert not fatal


@pytest.mark.extended
async def test_a_store_on_a_full_disk_can_be_closed() -> None:
    store = EmbeddedStore(FullBackend(), SystemClock())
    with pytest.raises(ConnectionLoss):
        await store.open_session().create("/a", b"")
    async with asyncio.timeout(5):
        await store.close()


async def test_a_disk_that_fails_ends_the_process() -> None:
    backend, fatal = GatedBackend(), list[BaseException]()
    backend.fails = True
    backend.gate.release()
    with pytest.raises(DiskFailure):
        await EmbeddedStore(backend, SystemClock(), fatal.append).open_session().create("/a", b"")
    assert [type(error) for error in fatal] == [DiskFailure]


async def test_files_take_writes_again_once_there_are_descriptors(tmp_path: Path) -> None:
    """The library takes none after an error, whatever became of its cause."""
    store = EmbeddedStore.open(tmp_path)
    session = store.open_session()
    await session.create("/a", b"")
    assert store._backend is not None
    files = store._backend._files  # type: ignore[attr-defined]
    real, refused = files.write, []

    def refuse_once(*arguments: object) -> None:
        if not refused:
            refused.append(arguments)
            raise OutOfResources("too many open files")
        real(*arguments)

    files.write = refuse_once
    await session.create("/b", b"")
    _crash(store)
    store = EmbeddedStore.open(tmp_path)
    assert await store.open_session().children("/") == ["a", "b"]
    await store.close()
