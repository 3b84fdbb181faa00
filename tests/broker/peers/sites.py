"""Whole clusters of one broker in this process, registered with each other."""

from __future__ import annotations

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from itertools import permutations
from unittest.mock import patch

from broker.peers import sharing
from magnetar import Client, InitialPosition
from tests.support.cluster import InProcessCluster

ROUNDS_PER_REPETITION = 15


@contextmanager
def prompt_sharing():
    """Send changed settings to peers at once, but repeat unchanged ones only now and then."""
    due = sharing._Peer.due
    rounds = Counter()

    def due_unless_repeated(peer):
        rounds[id(peer)] += 1
        if peer.sent == peer.offers and rounds[id(peer)] % ROUNDS_PER_REPETITION:
            return {}
        return due(peer)

    with (
        patch.object(sharing, "INTERVAL_S", 0.02),
        patch.object(sharing._Peer, "due", due_unless_repeated),
    ):
        yield


class Site:
    def __init__(self, name, host, node) -> None:
        self.name, self.machine, self.node = name, host, node
        self.url = f"magnetar://{node.address}"
        self.client = Client(self.url)
        self.admin = self.client.admin


@asynccontextmanager
async def sites(*names: str, joined: bool = True, **settings):
    async with AsyncExitStack() as stack:
        stack.enter_context(prompt_sharing())
        found = []
        for name in names:
            host = await stack.enter_async_context(InProcessCluster(seed=name))
            site = Site(name, host, await stack.enter_async_context(host.broker(name, **settings)))
            await stack.enter_async_context(site.client)
            await site.admin.policies.set({"retention_minutes": -1})
            await site.admin.clusters.rename(name)
            found.append(site)
        for site, peer in permutations(found if joined else (), 2):
            await site.admin.clusters.create(peer.name, peer.url)
            await site.node.broker.peers.refresh()
        yield found


async def stored(client: Client, topic: str) -> list[bytes]:
    async with await client.create_reader(topic, InitialPosition.Earliest) as reader:
        count = (await client.admin.topics.stats(topic)).messages
        return [(await reader.read_next(30_000)).data for _ in range(count)]
