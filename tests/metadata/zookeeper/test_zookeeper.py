"""The ZooKeeper store against a real server that falls silent, crashes and ends sessions."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any

import kazoo.exceptions
import pytest
from kazoo.client import KazooClient
from kazoo.handlers.threading import AsyncResult

from magnetar.errors import AlreadyExists, BadVersion, ConnectionFailed, ConnectionLoss, NotFound
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata import paths
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.cas import put_settled
from metadata.ledgers import Fragment, LedgerMetadata, LedgerRepository, LedgerState
from metadata.open import open_store
from metadata.store import ABSENT, MAX_VALUE_BYTES, Guard, QuotaExceeded, Record, SessionState
from metadata.zookeeper.kazoo_requests import MultiRead, RemoveWatches
from metadata.zookeeper.store import ZooKeeperStore
from tests.metadata.memory_network import MemoryNetwork
from tests.metadata.waiting import Signal, States
from tests.zookeeper_server import ZooKeeperServer

CONNECTED, SUSPENDED, LOST = SessionState.CONNECTED, SessionState.SUSPENDED, SessionState.LOST
SESSION_TIMEOUT_S = 6.0
"""A suspended store has a third of this time to reconnect, also on a busy machine."""
HARD_QUOTA = b"count=-1,bytes=-1=;byteHardLimit=100;countHardLimit=-1"

_chroots = itertools.count()


@pytest.fixture
async def store(zookeeper: ZooKeeperServer) -> AsyncIterator[ZooKeeperStore]:
    store = await _connect(zookeeper, f"/sessions/{next(_chroots)}")
    yield store
    await store.close()


async def _connect(server: ZooKeeperServer, chroot: str) -> ZooKeeperStore:
    return await ZooKeeperStore.connect(server.address, chroot, SESSION_TIMEOUT_S)


@contextlib.contextmanager
def _paused(server: ZooKeeperServer) -> Iterator[None]:
    server.pause()
    try:
        yield
    finally:
        server.resume()


async def _end_session(server: ZooKeeperServer, store: ZooKeeperStore) -> None:
    """End it on the server, as its timeout would: by closing it from a second client."""

    def end() -> None:
        client = KazooClient(server.address, client_id=store._client.client_id)
        client.start()
        client.stop()
        client.close()

    await asyncio.to_thread(end)


async def test_the_negotiated_timeout_is_read_back(zookeeper: ZooKeeperServer) -> None:
    store = await ZooKeeperStore.connect(zookeeper.address, "", 0.2)

    assert store.session_timeout_s == 1.0
    await store.close()


async def test_a_chroot_is_made_and_keeps_clusters_apart(zookeeper: ZooKeeperServer) -> None:
    network, clock = MemoryNetwork(), SystemClock()
    url = f"zk://{zookeeper.address}/apart"
    one = await open_store(f"{url}/one", network=network, clock=clock)
    two = await open_store(f"{url}/two/deep/", network=network, clock=clock)

    await one.create("/a", b"")

    assert await two.children("/") == []
    await one.close()
    await two.close()


@pytest.mark.extended
async def test_a_silent_server_suspends_and_the_session_goes_on(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    states, watcher, session_id = States(store), Signal(), store.session_id
    last_request_s = store._clock.monotonic_s()
    await store.create("/live", b"", ephemeral=True)
    store.watch("/live", watcher)

    with _paused(zookeeper):
        await states.reach(SUSPENDED)
        silence_s = store.silence_s()
        silent_since_s = store._clock.monotonic_s() - silence_s
    await states.reach(CONNECTED)

    assert silence_s > SESSION_TIMEOUT_S / 2 and silent_since_s >= last_request_s
    assert states.seen == [SUSPENDED, CONNECTED]
    assert store.session_id == session_id
    assert store.silence_s() == 0.0
    assert (await store.get("/live")).version == 0
    await watcher.fired()
    await store.put("/live", b"watched still", 0)
    await watcher.fired()


@pytest.mark.extended
async def test_a_write_into_a_silent_server_is_settled_when_it_is_back(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    await store.create("/a", b"")
    states = States(store)

    with _paused(zookeeper):
        putting = asyncio.create_task(put_settled(store, "/a", b"ours", 0))
        await states.reach(SUSPENDED)

    assert await putting == 1
    assert (await store.get("/a")).value == b"ours"


@pytest.mark.extended
async def test_the_loop_runs_on_while_the_server_is_silent(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    with _paused(zookeeper):
        reading = asyncio.create_task(store.get("/"))
        for _ in range(100):
            await asyncio.sleep(0)

        assert not reading.done()  # a read that blocked the loop would have ended in one turn
        with pytest.raises(ConnectionLoss):
            await reading


@pytest.mark.extended
async def test_a_crashed_server_keeps_sessions_and_its_data(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    states, watcher, session_id = States(store), Signal(), store.session_id
    await store.create("/live", b"", ephemeral=True)
    store.watch("/live", watcher)

    zookeeper.kill()
    try:
        await states.reach(SUSPENDED)
    finally:
        await asyncio.to_thread(zookeeper.start)
    await states.reach(CONNECTED)

    assert store.session_id == session_id
    assert (await store.get("/live")).version == 0
    await watcher.fired()


async def test_an_ended_session_is_lost_and_renewed_and_announces_again(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    states, watcher, session_id = States(store), Signal(), store.session_id
    bookies = BookieRepository(store)
    bookie = BookieRegistration(BookieId("b1"), Address("host", 1), None, incarnation="x")
    await bookies.register(bookie)
    await store.create("/kept", b"")
    store.watch("/kept", watcher)

    await _end_session(zookeeper, store)
    await states.pass_by(LOST)
    await states.reach(CONNECTED)

    assert store.session_id != session_id
    assert await bookies.list() == []
    await watcher.fired()
    await bookies.register(bookie)
    await bookies.register(bookie)
    assert await bookies.list() == [bookie]


async def test_a_new_life_replaces_the_announcement_of_an_old_session(
    zookeeper: ZooKeeperServer, store: ZooKeeperStore
) -> None:
    chroot = store.chroot
    old_life = await _connect(zookeeper, chroot)
    bookie = BookieRegistration(BookieId("b1"), Address("host", 1), None, incarnation="same")
    await BookieRepository(old_life).register(bookie)

    await BookieRepository(store).register(bookie)
    await old_life.close()

    assert await BookieRepository(store).list() == [bookie]


@pytest.mark.extended
async def test_nobody_there_is_said() -> None:
    with pytest.raises(ConnectionFailed):
        await ZooKeeperStore.connect("127.0.0.1:1", "/x", 0.2)


def recorded_requests(store: ZooKeeperStore) -> list[tuple[str, int]]:
    """Record each request, with the number of those that wait for a response at that time."""
    requests = []
    send = store._requests.send

    def recording(request):
        requests.append((type(request).__name__, store._window._outstanding))
        return send(request)

    store._heartbeat_task.cancel()
    store._requests.send = recording
    return requests


@pytest.mark.parametrize(
    ("path", "expected"),
    [("/absent", ["GetData", "Sync", "GetData"]), (paths.RESTORATIONS, ["Sync", "GetData"])],
)
async def test_absence_is_read_after_a_sync_that_is_not_awaited(
    store: ZooKeeperStore, path, expected
) -> None:
    requests = recorded_requests(store)

    with pytest.raises(NotFound):
        await store.get(path)

    assert [name for name, _ in requests] == expected
    assert requests[-1][1] == requests[-2][1] + 1


async def test_a_failed_sync_proves_no_absence(store: ZooKeeperStore) -> None:
    def failed_sync():
        result = AsyncResult(store._client.handler)
        result.set_exception(kazoo.exceptions.ConnectionLoss())
        return SimpleNamespace(rawlink=lambda callback: callback(result))

    store._requests.sync = failed_sync

    with pytest.raises(ConnectionLoss):
        await store.get("/absent")


async def test_missing_ancestors_are_created_in_one_round_trip(store: ZooKeeperStore) -> None:
    await store.create("/a", b"kept")
    requests = recorded_requests(store)

    await store.create("/a/b/c/d", b"value")

    assert requests[-1][1] - requests[1][1] == 3
    assert (await store.get("/a")).value == b"kept"
    assert (await store.get("/a/b/c/d")).value == b"value"


async def test_concurrent_reads_share_requests_and_none_is_stale(store: ZooKeeperStore) -> None:
    await store.create("/counter", b"0")
    before = store._client._connection._xid

    absent = await asyncio.gather(
        *(store.get("/absent") for _ in range(200)), return_exceptions=True
    )

    assert all(isinstance(one, NotFound) for one in absent)
    assert store._client._connection._xid - before < 20

    async def keep_reading() -> None:
        for _ in range(100_000):
            await store.get("/counter")

    reading = asyncio.create_task(keep_reading())
    for version in range(50):
        await store.put("/counter", b"", version)
        assert (await store.get("/counter")).version == version + 1
    reading.cancel()


async def test_many_large_responses_arrive_whole_and_in_order(store: ZooKeeperStore) -> None:
    values = [
        bytes([size % 251]) * size for size in (0, 1, 65_500, 65_536, 300_000, *range(2, 150))
    ]
    await asyncio.gather(*(store.create(f"/{len(one)}", one) for one in values))

    found = await asyncio.gather(*(store.get(f"/{len(one)}") for one in values))

    assert [one.value for one in found] == values


async def test_calls_that_exceed_the_max_packet_together_keep_the_connection(
    store: ZooKeeperStore,
) -> None:
    sizes = [60_000] * 20 + [MAX_VALUE_BYTES] * 2 + [1]
    values = {paths.ledger(LedgerId(number)): bytes(size) for number, size in enumerate(sizes)}
    await store.create(paths.ledger(LedgerId(len(sizes))), b"")
    states: list[SessionState] = []
    store.on_session(states.append)

    await asyncio.gather(*(store.create(name, value) for name, value in values.items()))
    await asyncio.gather(*(store.put(name, value, 0) for name, value in values.items()))
    found = await asyncio.gather(*map(store.get, values))

    assert [(len(one.value), one.version) for one in found] == [(size, 1) for size in sizes]
    assert not states


async def test_concurrent_writes_share_requests(store: ZooKeeperStore) -> None:
    names = [f"/{number}" for number in range(200)]
    await asyncio.gather(*(store.create(name, b"") for name in names))
    before = store._client._connection._xid

    await asyncio.gather(*(store.put(name, name.encode(), 0) for name in names))

    assert store._client._connection._xid - before < 20
    assert [(await store.get(name)).value.decode() for name in names] == names


async def test_the_writes_of_one_turn_are_one_request(store: ZooKeeperStore) -> None:
    await asyncio.gather(*(store.create(f"/{number}", b"") for number in range(4)))

    await asyncio.gather(*(store.put(f"/{number}", b"new", 0) for number in range(4)))

    stats = [await store._call(store._client.exists_async, f"/{number}") for number in range(4)]
    assert len({one.mzxid for one in stats}) == 1


async def test_concurrent_reads_of_different_nodes_share_requests(store: ZooKeeperStore) -> None:
    names = [f"/{number}" for number in range(200)]
    await asyncio.gather(*(store.create(name, name.encode()) for name in names[::2]))
    await store.put("/2", b"/2", 0)
    before = store._client._connection._xid

    found = await asyncio.gather(*map(store.get, names), return_exceptions=True)

    assert store._client._connection._xid - before < 40
    assert found[::2] == [Record(name.encode(), int(name == "/2")) for name in names[::2]]
    assert all(isinstance(one, NotFound) for one in found[1::2])


async def test_a_server_without_multi_read_gets_single_reads(
    store: ZooKeeperStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MultiRead, "type", 9_999)
    await asyncio.gather(store.create("/a", b"a"), store.create("/b", b"b"))
    states = States(store)

    with pytest.raises(ConnectionLoss):
        await asyncio.gather(store.get("/a"), store.get("/b"))
    await states.reach(CONNECTED)  # the server closes the connection after an unknown request

    assert await asyncio.gather(store.get("/a"), store.get("/b")) == [
        Record(b"a", 0),
        Record(b"b", 0),
    ]


async def test_ledgers_are_created_in_batches_and_with_their_parents(store: ZooKeeperStore) -> None:
    names = [paths.ledger(LedgerId(number)) for number in range(100)]
    await asyncio.gather(*(store.create(name, b"") for name in names[:2]))
    before = store._client._connection._xid

    await asyncio.gather(*(store.create(name, b"") for name in names[2:]))

    assert store._client._connection._xid - before < 10
    assert len(await store.children(paths.ledger_bucket(LedgerId(0)))) == 100
    with pytest.raises(AlreadyExists):
        await store.create(names[0], b"")


async def test_the_requests_of_one_turn_wake_kazoo_once(store: ZooKeeperStore) -> None:
    await asyncio.gather(*(store.create(f"/{number}", b"") for number in range(50)))
    wakeup, signals = store._client._connection._write_sock, []
    signal = wakeup._set
    wakeup._set = lambda: (signals.append(threading.current_thread()), signal())

    await asyncio.gather(*(store.children(f"/{number}") for number in range(50)))

    assert 1 <= signals.count(threading.current_thread()) <= 2  # there may be a heartbeat


LEAF = "/topics/tenant/namespace/00/topic"


async def _calls(store: ZooKeeperStore, known: int, change: Callable[[], Awaitable[object]]) -> int:
    """Return the calls of a watcher of LEAF that knows a version, if `change` follows the watch."""
    calls, witness = [], Signal()
    cancels = [
        store.watch(LEAF, lambda: calls.append(1), lambda: known),
        store.watch(LEAF, witness),
    ]
    await witness.fired()
    await change()
    for _ in range(2):  # for the event, and for the renewal of the watch
        await store.children("/")
    await asyncio.sleep(0)
    for cancel in cancels:
        cancel()
    return len(calls)


async def test_a_read_does_not_overtake_an_earlier_watch(store: ZooKeeperStore) -> None:
    await store.create(LEAF, b"")
    sent, send = [], store._requests.send

    def recording(request: Any) -> object:
        sent.append((type(request).__name__, getattr(request, "path", "")))
        return send(request)

    store._requests.send = recording
    store._window.pause()
    earlier = asyncio.create_task(store.get("/"))
    await _some_turns()
    store.watch(LEAF, Signal())
    later = asyncio.create_task(store.get(LEAF))
    await _some_turns()

    store._window.open()
    await asyncio.gather(earlier, later)

    assert sent[1:] == [("Exists", store.chroot + LEAF), ("GetData", store.chroot + LEAF)]


async def _some_turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_a_watcher_is_called_only_for_versions_that_it_does_not_know(
    store: ZooKeeperStore,
) -> None:
    nothing = partial(asyncio.sleep, 0)

    assert await _calls(store, ABSENT, nothing) == 0
    assert await _calls(store, ABSENT, partial(store.create, LEAF, b"")) == 1
    assert await _calls(store, ABSENT, nothing) == 1
    assert await _calls(store, 0, nothing) == 0
    assert await _calls(store, 0, partial(store.put, LEAF, b"", 0)) == 1
    assert await _calls(store, 2, partial(store.put, LEAF, b"", 1)) == 1  # when the watch is set
    assert await _calls(store, 2, partial(store.delete, LEAF)) == 1


async def test_a_watcher_is_called_for_a_node_that_is_recreated_at_the_known_version(
    store: ZooKeeperStore,
) -> None:
    await store.create(LEAF, b"old")

    def recreate() -> Awaitable[object]:
        return asyncio.gather(store.delete(LEAF), store.create(LEAF, b"new"))

    assert await _calls(store, 0, recreate) >= 1


async def test_a_watcher_that_knows_the_version_is_called_after_a_reconnect(
    store: ZooKeeperStore,
) -> None:
    await store.create(LEAF, b"")
    watcher = Signal()
    store.watch(LEAF, watcher, lambda: 0)
    await store.get(LEAF)

    store._drop_link()

    await watcher.fired()


async def test_a_refused_write_does_not_affect_the_others_of_its_batch(
    store: ZooKeeperStore,
) -> None:
    await asyncio.gather(*(store.create(f"/{number}", b"") for number in range(30)))
    large = bytes(600_000)
    writes = [
        *(store.put(f"/{number}", b"new", 0) for number in range(20)),
        store.put("/10", b"second", 0),
        store.put("/absent", b"", 0),
        store.put("/20", b"", 0, Guard("/0", 7)),
        *(store.put(f"/{number}", large, 0) for number in range(21, 30)),
    ]

    outcomes = await asyncio.gather(*writes, return_exceptions=True)

    assert [type(one) for one in outcomes] == (
        [int] * 20 + [BadVersion, NotFound, BadVersion] + [int] * 9
    )
    values = [(await store.get(f"/{number}")).value for number in range(30)]
    assert values == [b"new"] * 20 + [b""] + [large] * 9


async def test_a_write_that_is_cancelled_while_it_waits_for_a_batch_is_not_sent(
    store: ZooKeeperStore,
) -> None:
    await asyncio.gather(*(store.create(f"/{number}", b"") for number in range(10)))
    writes = [asyncio.create_task(store.put(f"/{number}", b"new", 0)) for number in range(10)]
    asyncio.get_running_loop().call_soon(writes[8].cancel)

    await asyncio.wait(writes)

    assert [(await store.get(f"/{number}")).version for number in (7, 8, 9)] == [1, 0, 1]


async def test_a_cancelled_watch_is_removed_from_the_server(store: ZooKeeperStore) -> None:
    cancel = store.watch(LEAF, watcher := Signal())
    await watcher.fired()

    cancel()
    await store.get("/")

    assert not store._client._data_watchers
    with pytest.raises(ConnectionLoss, match="NoWatcherError"):
        await store._call(
            lambda path: store._requests.send(RemoveWatches(store._client, path)), LEAF
        )
    assert await store.children("/") == []


async def test_the_records_and_folders_of_ledgers_are_read_in_batches(
    store: ZooKeeperStore,
) -> None:
    records = LedgerRepository(store)
    fragments = (Fragment(0, ("a",)),)
    ledgers = [
        LedgerMetadata(LedgerId(folder << 12), 1, 1, 1, LedgerState.OPEN, fragments)
        for folder in range(40)
    ]
    await asyncio.gather(*map(records.create, ledgers))
    before = store._client._connection._xid

    assert [ledger async for ledger in records.read_all()] == ledgers
    assert store._client._connection._xid - before < 10


async def test_a_folder_that_is_created_again_at_once_is_still_watched(store, zookeeper):
    changed = asyncio.Event()
    await store.create("/folder", b"")
    store.watch("/folder", changed.set)
    await changed.wait()
    other = KazooClient(zookeeper.address)
    other.start()
    try:
        other.delete(store._full("/folder"))  # blocks, so the store sees both changes together
        other.create(store._full("/folder"))
    finally:
        other.stop()
        other.close()
    for _ in range(10):  # round trips, in which the store sets its watches again
        await store.get("/folder")
    changed.clear()

    await store.create("/folder/child", b"")

    await asyncio.wait_for(changed.wait(), 30)


async def test_a_null_value_is_read_as_empty(store: ZooKeeperStore) -> None:
    await asyncio.to_thread(store._client.create, f"{store.chroot}/foreign", None)
    await store.create("/own", b"value")

    alone = await store.get("/foreign")
    together, _ = await asyncio.gather(store.get("/foreign"), store.get("/own"))

    assert alone == together == Record(b"", 0)


@pytest.mark.extended
async def test_a_write_above_a_hard_quota_is_refused(zookeeper: ZooKeeperServer, tmp_path) -> None:
    server = ZooKeeperServer(tmp_path, java_options=["-Dzookeeper.enforceQuota=true"])
    await asyncio.to_thread(server.start)
    try:
        async with contextlib.AsyncExitStack() as stack:
            store = await _connect(server, "")
            stack.push_async_callback(store.close)
            await store.create("/limited", b"")
            await store.create("/zookeeper/quota/limited/zookeeper_limits", HARD_QUOTA)
            await store.create("/zookeeper/quota/limited/zookeeper_stats", b"count=0,bytes=0")

            with pytest.raises(QuotaExceeded, match="raise the hard quota"):
                await store.create("/limited/large", bytes(101))
            with pytest.raises(QuotaExceeded, match="raise the hard quota"):
                await put_settled(store, "/limited", bytes(101), 0)

            assert await store.get("/limited") == Record(b"", 0)
            assert await store.children("/limited") == []
    finally:
        server.kill()
