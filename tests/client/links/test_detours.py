"""Owners that the client reaches through another broker only."""

import asyncio

from magnetar import Client
from magnetar.links.relayed_owners import MAX_REMEMBERED, REMEMBERED_S, RelayedOwners
from tests.broker.world import TestClock
from tests.client.memory_broker import MemoryCluster


async def test_only_the_first_stream_tries_an_owner_that_cannot_be_reached() -> None:
    tried = 0

    def slam(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal tried
        tried += 1
        writer.transport.abort()

    door = await asyncio.start_server(slam, "127.0.0.1", 0)
    cluster = MemoryCluster()
    broker = await cluster.start_broker()
    cluster.owner = f"127.0.0.1:{door.sockets[0].getsockname()[1]}"
    cluster.relay_only = True
    async with Client(cluster.url) as client:
        await client.create_producer("t")
        tried_first = tried
        await client.create_producer("t")
        await client.create_reader("t")
    await cluster.stop()
    door.close()

    assert tried == tried_first > 0
    assert broker.opened_with_relay == 3


def test_an_address_is_tried_again_after_a_while() -> None:
    clock = TestClock()
    detours = RelayedOwners(clock)
    detours["a:1"] = None
    assert "a:1" in detours and "b:1" not in detours
    clock.ahead_s += REMEMBERED_S + 1
    assert "a:1" not in detours


def test_so_many_are_remembered() -> None:
    detours = RelayedOwners(TestClock())
    for number in range(MAX_REMEMBERED + 1):
        detours[f"a:{number}"] = None
    assert "a:0" not in detours and "a:1" in detours
