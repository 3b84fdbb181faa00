"""A broker whose monotonic clock stands still, so that a rate lets exact numbers through."""

import asyncio
import math
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from magnetar import Client
from tests.broker.administered import admin_served
from tests.broker.world import Node, TestClock, settle, world

WAIT_S = 20


@dataclass
class Limited:
    node: Node
    client: Client
    client_clock: TestClock
    now_s: float

    async def limit(self, **policies: int | str) -> None:
        await self.client.admin.policies.set(policies, namespace="public/default")
        await settle()

    async def blocked(self, topic: str, reason: str) -> str:
        """Wait until the stats give this reason, and return its text."""
        async with asyncio.timeout(WAIT_S):
            while True:
                stats = await self.client.admin.topics.stats(topic)
                for part in (stats, *stats.subscriptions):
                    for one in part.blocked:
                        if one.reason == reason:
                            return one.text


@pytest.fixture
async def limited(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Limited]:
    clock = TestClock()
    async with (
        world() as made,
        admin_served(made) as served,
        Client(served.url, clock=clock) as client,
    ):
        found = Limited(served.node, client, clock, math.ceil(clock.monotonic_s()))
        monkeypatch.setattr(served.node.clock, "monotonic_s", lambda: found.now_s)
        yield found
        await found.limit(publish_rate_messages=-1, publish_rate_bytes=-1)  # so that all can close
