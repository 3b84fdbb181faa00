"""Two sites that a release wrote go on replicating, and can fail over: see `write_sites`."""

import json
from functools import partial
from pathlib import Path

import pytest

from magnetar import Client
from magnetar.admin.values import Permission
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.embedded.store import EmbeddedStore
from server.local.ports import free_port
from tests.compatibility.conftest import SINCE_0_2
from tests.compatibility.write_folder import send_numbers
from tests.compatibility.write_sites import (
    ORDERS,
    ROOM,
    SHOP,
    SITES,
    acknowledge,
    backlog,
    scheduled,
    site,
)
from tests.support.waiting import eventually

pytestmark = SINCE_0_2
UNBILLED = [number for number in range(60) if number % 3 == 2 or (number % 3 == 0 and number >= 30)]


@pytest.fixture
async def start(release: Path):
    """Starts a site. The stored ports may be taken here, so free ones replace them first."""
    folder = release / "sites"
    written = json.loads((folder / "ports.json").read_text())
    ports = {name: free_port() for name in SITES}
    for name, peer in (SITES, SITES[::-1]):
        store = EmbeddedStore.open(folder / name / "metadata", SystemClock(), pytest.fail)
        session = store.open_session()
        peers = await session.get(paths.PEERS)
        moved = peers.value.replace(b":%d" % written[peer], b":%d" % ports[peer])
        await session.put(paths.PEERS, moved, peers.version)
        await store.close()
    return partial(site, folder, ports=ports)


async def stored(client: Client, topic: str) -> list[int]:
    async with await client.create_reader(topic) as reader:
        found = []
        while await reader.has_message_available():
            found += await reader.read_many()
    return sorted(int(message.data) for message in found)


async def fail_over(client: Client, to: str) -> None:
    async def is_done() -> bool:
        status = await client.admin.clusters.failover(SHOP, to)
        assert status.waiting or (status.active_cluster, status.gaps) == (to, ())
        return not status.waiting

    await eventually(is_done)


@pytest.mark.extended
async def test_the_backlog_crosses_once_and_the_sites_fail_over_and_back(start):
    async with start("east") as east, start("west") as west:
        await fail_over(east, "west")

        assert await stored(west, ORDERS) == [*range(60)]
        assert await backlog(west, ORDERS, "billing") == UNBILLED
        assert await backlog(west, ORDERS, "archive") == [*range(60)]
        assert await scheduled(west) == 6

        await send_numbers(west, ORDERS, range(60, 70))
        await acknowledge(west, ORDERS, "billing", range(2, 60, 3))
        await fail_over(west, "east")

        assert await stored(east, ORDERS) == [*range(70)]
        assert await backlog(east, ORDERS, "billing") == [*range(30, 60, 3), *range(60, 70)]
        for client in (east, west):
            await eventually(partial(backlog, client, ROOM, "log"), [*range(20)])
            assert await stored(client, ROOM) == [*range(20)]


@pytest.mark.extended
async def test_the_standby_goes_on_alone_and_gets_the_rest_when_the_other_returns(start):
    async with start("west") as west:
        await west.admin.clusters.failover(SHOP, "west", force=True)
        await eventually(partial(is_active, west))
        await send_numbers(west, ORDERS, range(60, 70))

        assert await backlog(west, ORDERS, "billing") == [
            *(number for number in range(30) if number % 3),
            *range(60, 70),
        ]
        assert await west.admin.permissions.list(namespace=SHOP) == (
            Permission("till", ("produce",)),
        )

        async with start("east") as east:
            for client in (east, west):
                await eventually(
                    partial(backlog, client, ORDERS, "billing"), [*UNBILLED, *range(60, 70)]
                )
                await eventually(partial(stored, client, ORDERS), [*range(70)])


async def is_active(client: Client) -> bool:
    return not (await client.admin.topics.stats(ORDERS)).standby
