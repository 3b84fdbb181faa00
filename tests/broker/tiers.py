"""A broker on loopback with an object store in memory, as its operators and tenants see it."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from broker.node import BrokerNode
from magnetar import AuthenticationToken, Client
from magnetar.admin.topic_values import OffloadStats
from magnetar.message_id import MessageId
from tests.broker.offloading import OFFLOAD_LIMITS, offloaded
from tests.broker.protocols.http.rest.world import Rest, enforced, token_of
from tests.memory_objects import MemoryObjects
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

ORDERS = "persistent://shop/sales/orders"
PAYLOAD = bytes(range(200))


@dataclass
class Tiers:
    made: InProcessCluster
    node: BrokerNode
    objects: MemoryObjects
    root: Client
    boss: Client
    """The administrator of the tenant `shop`."""
    rest: Rest

    def loaded(self, name: str = ORDERS):
        return self.node.broker.registry.get(name)

    async def fill(self, name: str = ORDERS) -> list[MessageId]:
        """Publish three ledgers of one message each. The last one stays open."""
        ids = []
        async with await self.boss.create_producer(name) as producer:
            for _ in range(3):
                await self.loaded(name).log.managed.roll()
                ids.append(await producer.send(PAYLOAD))
        return ids

    async def state(self, name: str = ORDERS) -> OffloadStats:
        return (await self.root.admin.topics.stats(name)).offload

    async def where(self, name: str = ORDERS) -> list[str]:
        """Wait for the offloading that is due, and return the tier of each ledger."""
        await offloaded(self.loaded(name))
        ledgers = (await self.boss.admin.topics.stats(name)).ledgers
        return ["store" if x.store_only else "both" if x.offloaded else "bookies" for x in ledgers]

    async def set(self, **policies: int) -> None:
        """Set policies of `ORDERS`, and wait until it has them."""
        await self.boss.admin.policies.set(policies, topic=ORDERS)
        await eventually(
            lambda: {x: getattr(self.loaded().policies, x) for x in policies}, policies
        )

    async def call(self, method: str, path: str, body=None, role: str = "boss"):
        headers = {"Authorization": f"Bearer {token_of(role)}"}
        return await self.rest(method, path, body, headers=headers)


@asynccontextmanager
async def tiers(folder: Path, has_store: bool = True, **settings) -> AsyncIterator[Tiers]:
    objects, settings = MemoryObjects(), {"offload": OFFLOAD_LIMITS, **settings}
    async with InProcessCluster() as made, AsyncExitStack() as stack:
        store = objects if has_store else None
        node = await stack.enter_async_context(
            made.broker("b1", access=enforced(folder), object_store=store, **settings)
        )
        root, boss = [
            await stack.enter_async_context(
                Client(f"magnetar://{node.address}", authentication=AuthenticationToken(token))
            )
            for token in map(token_of, ("root", "boss"))
        ]
        await root.admin.tenants.create("shop", admin_roles=["boss"])
        await boss.admin.namespaces.create("shop/sales")
        http = await stack.enter_async_context(aiohttp.ClientSession())
        yield Tiers(made, node, objects, root, boss, Rest(node, http))
