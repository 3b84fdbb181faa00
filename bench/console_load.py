"""Creates the queues, consumer groups and devices of `bench.console_lists` with raw clients."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle, islice
from typing import Final

from bench.percentiles import Figures
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages.cluster import FindCoordinatorRequest
from magnetar import AuthenticationToken, Client
from magnetar.runtime.network import Address
from magnetar.tokens import Key
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt

TENANT: Final = "shop"
NAMESPACE: Final = f"{TENANT}/sales"
EVENTS: Final = "events"
EVENT_COUNT: Final = 100
AT_ONCE: Final = 64
FILLED_QUEUE_SHARE: Final = 10
"""One queue in this many has a message."""
ATTEMPTS: Final = 100
RETRY_S: Final = 0.2


def name_of(kind: str, number: int) -> str:
    return f"{kind}-{number:06}"


class Load:
    """All clients have a role with grants. The role `owner` administers their tenant."""

    OTHER_TOPICS: Final = (EVENTS, "mqtt")
    """The topics that are not queues."""

    def __init__(self, cluster: ProcessCluster, key: Key, count: int) -> None:
        self._cluster = cluster
        self._count = count
        self._root = AuthenticationToken(key.sign({"sub": "root"}))
        self._password = f"token:{key.sign({'sub': 'app'})}"

    async def create(self, connections: AsyncExitStack) -> Figures:
        """Return the time of each step. The devices stay connected until `connections` closes."""
        await self._prepare()
        steps = {
            "queues_s": (self._declare_queues, self._cluster.amqp_ports),
            "groups_s": (self._commit_offsets, self._cluster.kafka_ports),
            "devices_s": (partial(self._connect_devices, connections), self._cluster.mqtt_ports),
        }
        figures: Figures = {}
        for name, (work, ports) in steps.items():
            began_s, numbers = time.monotonic(), iter(range(self._count))
            async with asyncio.TaskGroup() as tasks:
                for port in islice(cycle(ports.values()), AT_ONCE):
                    tasks.create_task(work(Address(LOOPBACK, port), numbers))
            figures[name] = round(time.monotonic() - began_s, 1)
            print(name, figures[name], flush=True)
        return figures

    async def _prepare(self) -> None:
        async with Client(self._cluster.service_url, authentication=self._root) as client:
            await client.admin.tenants.create(TENANT, admin_roles=["owner"])
            await client.admin.namespaces.create(NAMESPACE)
            await client.admin.permissions.grant("app", ["produce", "consume"], namespace=NAMESPACE)
            async with await client.create_producer(f"{NAMESPACE}/{EVENTS}") as producer:
                await asyncio.gather(*(producer.send(b"event") for _ in range(EVENT_COUNT)))

    async def _declare_queues(self, address: Address, numbers: Iterator[int]) -> None:
        async with amqp.connected(address, "app", self._password, NAMESPACE) as client:
            for number in numbers:
                queue = await client.declare(name_of("queue", number))
                if number % FILLED_QUEUE_SHARE == 0:
                    await client.publish(queue, b"task")

    async def _commit_offsets(self, address: Address, numbers: Iterator[int]) -> None:
        async with AsyncExitStack() as stack:
            clients = {}
            for port in self._cluster.kafka_ports.values():
                clients[port] = await stack.enter_async_context(
                    kafka.connected(Address(LOOPBACK, port))
                )
                await clients[port].log_in(f"{NAMESPACE}/app", self._password)
            for number in numbers:
                group = name_of("group", number)
                for _ in range(ATTEMPTS):  # the first groups wait for their coordinators
                    found = await clients[address.port].call(FindCoordinatorRequest(group), 3)
                    offset = number % EVENT_COUNT
                    error = found.error or await clients[found.port].commit(group, EVENTS, offset)
                    if not error:
                        break
                    await asyncio.sleep(RETRY_S)
                else:
                    raise ValueError(f"the commit of {group} failed with {KafkaCode(error).name}")

    async def _connect_devices(
        self, connections: AsyncExitStack, address: Address, numbers: Iterator[int]
    ) -> None:
        login = {"user": f"{NAMESPACE}/app", "password": self._password}
        for number in numbers:
            name = name_of("device", number)
            device = await connections.enter_async_context(
                mqtt.connected(address, name, **login, **mqtt.PERSISTENT)
            )
            if (granted := await device.subscribe(f"{name}/commands/#")) != [1]:
                raise ValueError(f"the subscription of {name} was refused with {granted}")
