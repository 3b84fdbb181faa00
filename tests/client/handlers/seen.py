"""Publishes messages, and records what handlers see of them."""

import asyncio
from typing import Any

from magnetar import Client


class Seen(list[Any]):
    """What handlers saw; `reached` waits for so many."""

    def __init__(self) -> None:
        super().__init__()
        self._more = asyncio.Event()

    def add(self, what: Any) -> None:
        self.append(what)
        self._more.set()

    async def reached(self, count: int) -> None:
        async with asyncio.timeout(10):
            while len(self) < count:
                self._more.clear()
                await self._more.wait()


async def publish(client: Client, names: list[str], topic: str = "t") -> None:
    """The first letter is the key."""
    async with await client.create_producer(topic, batching_enabled=False) as producer:
        for name in names:
            producer.send(name.encode(), partition_key=name[0])
