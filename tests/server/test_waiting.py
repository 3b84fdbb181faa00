"""Brokers and bookies that start before their metadata store, or beside old servers."""

import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest

from magnetar.errors import ConnectionFailed, NotFound, NotSupported, Unauthorized
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.levels import MINIMUM
from server import parts, storage_parts, waiting
from server.local.ports import free_port
from server.security import Security
from server.tools.connection import connected
from server.tools.health import health
from tests.support.waiting import eventually

ANY_PORT = Address("127.0.0.1", 0)


class LateStore:
    """Opening a session raises `error` while it is set."""

    def __init__(self):
        self.store = EmbeddedStore.open(None)
        self.error = ConnectionFailed("no ZooKeeper server answered")
        self.attempts = 0

    @asynccontextmanager
    async def session(self, *_arguments):
        self.attempts += 1
        if self.error is not None:
            raise self.error
        yield self.store.open_session()


@pytest.fixture
async def metadata(monkeypatch):
    late = LateStore()
    monkeypatch.setattr(Security, "session", late.session)
    monkeypatch.setattr(waiting, "RETRY_S", 0.001)
    yield late
    await late.store.close()


@pytest.fixture
def http():
    return Address("127.0.0.1", free_port())


@pytest.fixture(params=["broker", "bookie"])
def server(request, tmp_path, http):
    if request.param == "broker":
        return parts.serve_broker(parts.Broker("zk://unused", 1, ANY_PORT, http))
    return storage_parts.serve_bookie(
        storage_parts.Bookie("zk://unused", 1, tmp_path, ANY_PORT, http)
    )


async def get(address, path):
    async with aiohttp.ClientSession() as client, client.get(f"http://{address}{path}") as response:
        return response.status, await response.text()


async def test_a_server_says_why_it_waits_and_then_serves(metadata, server, http):
    await initialize_cluster(metadata.store.open_session(), random_bytes=bytes, clock=SystemClock())
    starting = asyncio.ensure_future(server.__aenter__())
    await eventually(lambda: metadata.attempts > 1 or starting.done())

    assert await get(http, "/healthz") == (200, "ok\n")
    assert await get(http, "/readyz") == (
        503,
        "not ready: waiting for the metadata store: no ZooKeeper server answered\n",
    )
    metadata.error = None
    await starting
    try:
        assert (await get(http, "/readyz"))[0] == 200
    finally:
        await server.__aexit__(None, None, None)


async def test_a_server_waits_without_registering_until_an_old_server_has_left(
    metadata, server, http, caplog
):
    old = metadata.store.open_session()
    await initialize_cluster(old, random_bytes=bytes, clock=SystemClock())
    await BrokerRepository(old).register(BrokerRegistration("b1", "", ANY_PORT, level=MINIMUM - 1))
    metadata.error = None
    starting = asyncio.ensure_future(server.__aenter__())
    await eventually(lambda: "upgrade all servers to 0.7 first" in caplog.text or starting.done())

    status, text = await get(http, "/readyz")
    assert status == 503
    assert "servers older than release 0.7 are registered: broker b1;" in text
    assert await get(http, "/healthz") == (200, "ok\n")
    assert [one.broker_id for one in await BrokerRepository(old).list()] == ["b1"]
    assert await BookieRepository(old).list() == []
    await old.close()
    await starting
    try:
        assert (await get(http, "/readyz"))[0] == 200
    finally:
        await server.__aexit__(None, None, None)


async def test_a_tool_refuses_a_cluster_with_an_old_server_which_health_names(
    metadata, monkeypatch
):
    old = metadata.store.open_session()
    await initialize_cluster(old, random_bytes=bytes, clock=SystemClock())
    await BookieRepository(old).register(BookieRegistration("k1", ANY_PORT, None, level=14))
    metadata.error = None
    monkeypatch.setattr(Security, "of", lambda _options: Security())

    with pytest.raises(NotSupported, match=r"bookie k1; upgrade all servers to 0\.7 first"):
        async with connected({"metadata": "zk://unused"}):
            pass
    async with connected({"metadata": "zk://unused"}, any_release=True) as cluster:
        problems = [one.problem for one in (await health(cluster)).problems]

    assert any(one.startswith("bookie k1 is older than release 0.7") for one in problems)


async def test_a_server_that_is_stopped_while_it_waits_closes_its_port(metadata, server, http):
    starting = asyncio.ensure_future(server.__aenter__())
    await eventually(lambda: metadata.attempts > 1 or starting.done())

    starting.cancel()

    with pytest.raises(asyncio.CancelledError):
        await starting
    with pytest.raises(aiohttp.ClientConnectorError):
        await get(http, "/healthz")


@pytest.mark.parametrize(
    ("error", "raised"), [(Unauthorized("wrong password"), Unauthorized), (None, NotFound)]
)
async def test_a_refused_login_or_a_missing_cluster_ends_the_start(metadata, server, error, raised):
    metadata.error = error

    with pytest.raises(raised):
        await server.__aenter__()
