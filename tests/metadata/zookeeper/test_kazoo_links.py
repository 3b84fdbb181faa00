"""A session outlives dead servers among living ones, and errors that kazoo does not expect."""

import contextlib
import errno
import itertools
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.handlers.threading import SequentialThreadingHandler

import metadata.zookeeper.store
from metadata.store import SessionState
from metadata.zookeeper.kazoo_lookups import KazooLookups
from metadata.zookeeper.store import ZooKeeperStore
from tests.metadata.waiting import States
from tests.zookeeper_server import ZooKeeperServer

TIMEOUT_S = 3.0

_chroots = itertools.count()


@pytest.fixture
async def store(zookeeper: ZooKeeperServer) -> AsyncIterator[ZooKeeperStore]:
    store = await ZooKeeperStore.connect(zookeeper.address, f"/links/{next(_chroots)}", TIMEOUT_S)
    yield store
    await store.close()


@contextlib.contextmanager
def dead_server() -> Iterator[str]:
    """Takes no connection and refuses none: its queue is full, as packets to it would vanish."""
    with contextlib.ExitStack() as stack:
        held = stack.enter_context(socket.socket())
        held.bind(("127.0.0.1", 0))
        held.listen(0)
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(held.getsockname())
        yield f"127.0.0.1:{held.getsockname()[1]}"


@pytest.mark.extended
async def test_a_dead_server_costs_neither_the_start_nor_the_session(
    zookeeper: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is the first to be tried each time."""
    in_order = partial(KazooClient, randomize_hosts=False)
    monkeypatch.setattr(metadata.zookeeper.store, "KazooClient", in_order)
    with dead_server() as dead:
        hosts = f"{dead},{zookeeper.address}"
        store = await ZooKeeperStore.connect(hosts, "", TIMEOUT_S)
        states, session_id = States(store), store.session_id
        store._drop_link()
        await states.pass_by(SessionState.SUSPENDED)
        await states.reach(SessionState.CONNECTED)
        assert SessionState.LOST not in states.seen
        assert store.session_id == session_id
        await store.close()


async def test_a_name_server_that_hangs_costs_neither_the_start_nor_the_session(
    zookeeper: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve, hanging, released = socket.getaddrinfo, {"stopped.test"}, threading.Event()

    def look_up(host: str, *arguments: Any) -> Any:
        if host in hanging:
            released.wait(60)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return resolve("127.0.0.1", *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    store = await ZooKeeperStore.connect(f"stopped.test:1,running.test:{zookeeper.port}", "", 10)
    states = States(store)
    hanging.add("running.test")
    store._drop_link()
    await states.pass_by(SessionState.SUSPENDED)
    await states.reach(SessionState.CONNECTED)
    assert SessionState.LOST not in states.seen
    released.set()
    await store.close()


@pytest.mark.extended
async def test_an_only_server_that_ignores_the_first_connection_is_tried_again(
    zookeeper: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A starting ZooKeeper may accept a connection, and neither answer nor close it."""
    connect = SequentialThreadingHandler.create_connection
    with socket.create_server(("127.0.0.1", 0)) as silent:
        first = iter([silent.getsockname()])
        monkeypatch.setattr(
            SequentialThreadingHandler,
            "create_connection",
            lambda self, address, **named: connect(self, address=next(first, address), **named),
        )

        store = await ZooKeeperStore.connect(zookeeper.address, "", session_timeout_s=6)

    assert store.state is SessionState.CONNECTED
    await store.close()


async def test_a_lack_of_descriptors_ends_no_session(
    store: ZooKeeperStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    states, session_id = States(store), store.session_id
    fail_first(monkeypatch, 2, OSError(errno.EMFILE, "Too many open files"))

    store._drop_link()
    await states.pass_by(SessionState.SUSPENDED)
    await states.reach(SessionState.CONNECTED)

    assert states.seen == [SessionState.SUSPENDED, SessionState.CONNECTED]
    assert store.session_id == session_id


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
async def test_another_session_is_opened_should_kazoos_thread_end_all_the_same(
    store: ZooKeeperStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    states = States(store)
    fail_first(monkeypatch, 1, SystemExit())

    store._drop_link()
    await states.pass_by(SessionState.LOST)
    await states.reach(SessionState.CONNECTED)

    await store.create("/again", b"")


def fail_first(monkeypatch: pytest.MonkeyPatch, times: int, error: BaseException) -> None:
    """Finding the servers fails so many times, in kazoo's thread."""
    look_up: Callable[..., Any] = KazooLookups.resolve
    left = itertools.count(times, -1)

    def failing(*arguments: Any) -> Any:
        if next(left) > 0:
            raise error
        return look_up(*arguments)

    monkeypatch.setattr(KazooLookups, "resolve", failing)
