"""Writes the data folders of two standalone servers, with a backlog that is not replicated yet.

    python -m tests.compatibility.write_sites FOLDER

Run it with the tree of the release whose formats are to be kept. The west stops in order, and the
east ends with SIGKILL. `ports.json` says at which ports they know each other.
"""

import asyncio
import json
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import server.parts as parts
from magnetar import Client, ConsumerType
from magnetar.errors import SubscriptionNotFound
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.compatibility.write_folder import YEAR_2100_MS, send_numbers
from tests.support.waiting import eventually

SITES = ("east", "west")
SHOP, ORDERS = "public/shop", "public/shop/orders"
"""A namespace that is active in the east, and its partitioned topic."""
CHAT, ROOM = "public/chat", "public/chat/room"
"""A namespace and a topic to which both sites publish."""


@asynccontextmanager
async def site(folder: Path, name: str, ports: dict[str, int]) -> AsyncIterator[Client]:
    listen = Address(LOOPBACK, ports[name])
    async with (
        parts.serve_standalone(parts.Standalone(folder / name, listen, Address(LOOPBACK, 0))),
        Client(f"magnetar://{listen}") as client,
    ):
        yield client


async def backlog(client: Client, topic: str, subscription: str) -> list[int] | None:
    """Return the numbers in the backlog, or None until the subscription is replicated."""
    try:
        peeked = await client.admin.subscriptions.peek(topic, subscription, 1000)
    except SubscriptionNotFound:
        return None
    return sorted(int(message.data) for message in peeked)


async def acknowledge(client: Client, topic: str, subscription: str, numbers: range) -> None:
    """Acknowledge these messages, and leave the others."""
    left = set(numbers)
    async with await client.subscribe(
        topic, subscription, consumer_type=ConsumerType.Shared
    ) as consumer:
        while left:
            message = await consumer.receive(30_000)
            if int(message.data) in left:
                left.remove(int(message.data))
                await consumer.acknowledge(message)


async def write_together(east: Client, west: Client, ports: dict[str, int]) -> None:
    for client, name, peer in ((east, *SITES), (west, *SITES[::-1])):
        await client.admin.clusters.rename(name)
        await client.admin.clusters.create(peer, f"magnetar://{LOOPBACK}:{ports[peer]}")
    replicated = {"replication_clusters": "east,west", "replicate_subscriptions": True}
    await east.admin.namespaces.create(SHOP, {**replicated, "active_cluster": "east"})
    await east.admin.namespaces.create(CHAT, replicated)
    await east.admin.permissions.grant("till", ["produce"], namespace=SHOP)
    await east.admin.topics.create(ORDERS, partitions=3)
    await east.admin.topics.create(ROOM)
    for topic, subscription in ((ORDERS, "billing"), (ORDERS, "archive"), (ROOM, "log")):
        await east.admin.subscriptions.create(topic, subscription)
    await send_numbers(east, ORDERS, range(30))
    await send_numbers(east, ORDERS, range(100, 103), deliver_at=YEAR_2100_MS)
    await acknowledge(east, ORDERS, "billing", range(0, 30, 3))
    await send_numbers(east, ROOM, range(5))
    await eventually(partial(backlog, west, ROOM, "log"), [*range(5)])
    await send_numbers(west, ROOM, range(5, 10))
    await eventually(partial(backlog, east, ROOM, "log"), [*range(10)])
    await eventually(partial(backlog, west, ORDERS, "archive"), [*range(30)])
    await eventually(partial(backlog, west, ORDERS, "billing"), [n for n in range(30) if n % 3])
    await eventually(partial(scheduled, west), 3)


async def scheduled(client: Client) -> int:
    return (await client.admin.topics.stats(ORDERS)).scheduled_messages


async def write(folder: Path) -> None:
    ports = {name: free_port() for name in SITES}
    folder.mkdir(exist_ok=True)
    (folder / "ports.json").write_text(json.dumps(ports) + "\n")
    async with site(folder, "west", ports) as west:
        async with site(folder, "east", ports) as east:
            await write_together(east, west, ports)
        await send_numbers(west, ROOM, range(10, 15))
    async with site(folder, "east", ports) as east:
        await send_numbers(east, ROOM, range(15, 20))
        await send_numbers(east, ORDERS, range(30, 60))
        await send_numbers(east, ORDERS, range(103, 106), deliver_at=YEAR_2100_MS)
        await acknowledge(east, ORDERS, "billing", range(1, 60, 3))
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    asyncio.run(write(Path(sys.argv[1])))
