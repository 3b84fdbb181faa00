"""A whole bookie on an embedded metadata store."""

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import replace

import aiohttp
import pytest

from bookie.http import BookieHttp
from bookie.identity import COOKIE_NAME, WrongIdentity
from bookie.ledger_state import NO_LEDGERS
from bookie.node import BookieNode
from ledger.wire import Status
from magnetar.errors import NotFound
from magnetar.ids import LedgerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata import paths
from metadata.cluster import initialize_cluster
from metadata.ledgers import LedgerRepository
from tests.bookie.memory_disk import MemoryDisk
from tests.bookie.place import BOOKIE, SETTINGS, Place, add, status_of
from tests.sim.memory_index import MemoryIndex
from tests.support.waiting import eventually


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    made = Place()
    await initialize_cluster(
        made.session, random_bytes=random.Random(1).randbytes, clock=SystemClock()
    )
    await LedgerRepository(made.session).skip_to(LedgerId(2000))
    yield made
    for node in made.nodes:
        await node.stop()
    await made.store.close()


async def test_a_bookie_announces_itself_and_withdraws(place: Place) -> None:
    node = await place.node()
    (registration,) = await place.bookies.list()
    assert registration.bookie_id == BOOKIE
    assert registration.address == node.address
    assert registration.admin_address == node.admin_address
    assert (registration.rack, registration.read_only) == ("r1", False)
    await place.nodes.pop().stop()
    assert await place.bookies.list() == []


async def test_a_bookie_is_known_by_its_advertised_address(place: Place) -> None:
    node = await place.node(replace(SETTINGS, advertised=Address("2001:db8::7", 17000)))
    (registration,) = await place.bookies.list()
    assert registration.address == node.address == Address("2001:db8::7", 17000)
    assert registration.admin_address is not None and node.admin_address is not None
    assert registration.admin_address == Address("2001:db8::7", node.admin_address.port)


async def test_without_a_cluster_it_says_what_to_do() -> None:
    place = Place()
    with pytest.raises(NotFound, match="cluster init"):
        await place.node()
    await place.store.close()


async def test_read_only_is_announced(place: Place) -> None:
    node = await place.node()
    node.storage.space.force(True)

    async def is_read_only() -> bool:
        return (await place.bookies.list())[0].read_only

    await eventually(is_read_only, pause_s=0)


async def test_after_a_lost_session_it_announces_itself_again(place: Place) -> None:
    node = await place.node()
    place.session.expire()
    async with asyncio.timeout(30):
        await eventually(lambda: not node.registered, pause_s=0)
        await eventually(lambda: node.registered, pause_s=0)
    assert [b.bookie_id for b in await place.bookies.list()] == [BOOKIE]
    assert await add(node, 1) is Status.OK


async def test_a_lost_disk_comes_back_in_limbo_only_by_command(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    node = await place.node()
    assert await add(node, 1) is Status.OK
    await place.nodes.pop().stop()
    place.disk, place.index = MemoryDisk(), MemoryIndex()
    with pytest.raises(WrongIdentity):
        await place.node()
    node = await place.node(replace(SETTINGS, accept_loss=True))
    assert "this disk is empty" in caplog.text
    assert COOKIE_NAME in place.disk.names()
    assert await status_of(node, 0) is Status.UNKNOWN
    newer = LedgerId(node.storage.states.node_state.limbo_ceiling + 1)
    assert await add(node, newer) is Status.OK
    assert await status_of(node, newer) is Status.OK


async def test_an_accepted_loss_leaves_new_ledgers_open(place: Place) -> None:
    """The only copy is gone: a bookie in limbo fences what may have been on it, and no more."""
    node = await place.node()
    assert await add(node, 1) is Status.OK
    await place.nodes.pop().stop()
    place.disk.files = {
        name: file for name, file in place.disk.files.items() if not name.startswith("log-")
    }
    node = await place.node(replace(SETTINGS, accept_loss=True, only_copy=True))
    assert node.storage.states.node_state.limbo_ceiling == NO_LEDGERS
    assert await status_of(node, 0) is Status.NO_LEDGER
    assert await add(node, node.storage.states.node_state.fence_ceiling + 1) is Status.OK


async def test_health_is_reported_while_the_log_is_read(place: Place) -> None:
    """A watcher that hears nothing ends the process, which then begins anew, for ever."""
    place.disk.gate.clear()  # the start has something to write once the log is read
    starting = asyncio.create_task(place.node())
    opened: list[BookieNode] = []
    real = BookieHttp.start

    async def start(http: BookieHttp, address: Address) -> Address:
        opened.append(http._node)
        return await real(http, address)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(BookieHttp, "start", start)
        async with asyncio.timeout(10), aiohttp.ClientSession() as http:
            await eventually(lambda: opened and opened[0].admin_address is not None)
            base = f"http://{opened[0].admin_address}"
            statuses = {
                path: (await http.get(base + path)).status
                for path in ("/healthz", "/readyz", "/metrics", "/v1/bookie")
            }
            assert statuses == {"/healthz": 200, "/readyz": 503, "/metrics": 200, "/v1/bookie": 503}
            assert not starting.done()
            place.disk.gate.set()
            await starting

            async def is_ready() -> bool:
                return (await http.get(base + "/readyz")).status == 200

            await eventually(is_ready)


async def test_http(place: Place) -> None:
    node = await place.node()
    assert await add(node, 1000) is Status.OK
    base = f"http://{node.admin_address}"
    async with aiohttp.ClientSession() as http:
        for path in ("/healthz", "/readyz"):
            assert (await http.get(base + path)).status == 200
        assert "bookie b1" in await (await http.get(base + "/")).text()
        text = await (await http.get(base + "/metrics")).text()
        assert "magnetar_bookie_adds_total 1.0" in text
        state = await (await http.get(base + "/v1/bookie")).json()
        assert (state["bookie_id"], state["ledgers"]) == ("b1", 1)
        collected = await (await http.post(base + "/v1/bookie/gc")).json()
        assert collected["deleted_ledgers"] == 1
        refused = await http.post(base + "/v1/bookie/accept-loss", json={})
        assert refused.status == 400
        await node.storage.states.enter_limbo("a test")
        accepted = await http.post(base + "/v1/bookie/accept-loss", json={"reason": "known"})
        assert accepted.status == 200
        assert node.storage.states.node_state.limbo_ceiling == -1
        answer = await http.post(base + "/v1/bookie/read-only", json={"read_only": True})
        assert (await answer.json())["read_only"] is True
        assert (await http.post(base + "/v1/bookie/read-only", data=b"x")).status == 400


async def test_R19_metadata_begun_anew_under_a_running_bookie_delete_nothing(place: Place) -> None:
    node = await place.node()
    assert await add(node, 1) is Status.OK
    cookie, version = await place.bookies.get_cookie(BOOKIE)
    await place.session.delete(paths.bookie_cookie(BOOKIE), version)
    result = await node.garbage.collect()
    assert (result.deleted_ledgers, result.complete) == (0, False)
    await place.bookies.create_cookie(BOOKIE, b"of another disk")
    assert not (await node.garbage.collect()).complete
    assert await status_of(node, 1) is Status.OK
    await place.bookies.update_cookie(BOOKIE, cookie, 0)
    assert (await node.garbage.collect()).deleted_ledgers == 1


async def test_free_space_is_announced_when_it_has_changed_much(place: Place) -> None:
    node = await place.node()
    [first] = await place.bookies.list()
    half = first.free_bytes // 2

    place.disk.free_bytes = lambda: first.free_bytes - 1000
    node.storage.space.check()
    assert node.storage.space.rough_free_bytes == first.free_bytes > 0
    place.disk.free_bytes = lambda: half
    node.storage.space.check()

    async def reports_free_bytes() -> bool:
        return (await place.bookies.list())[0].free_bytes == half

    await eventually(reports_free_bytes, pause_s=0)
