"""Real broker nodes on one bookie and one metadata store."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from bookie.node import BookieNode
from bookie.settings import BookieSettings
from broker.node import BrokerNode
from broker.settings import AccessSettings, BrokerLimits, BrokerSettings, GatewayLimits
from magnetar.ids import BookieId, BrokerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from serverlib.runtime.object_store import ObjectStore
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls, TlsSettings
from tenants.policies import TopicPolicies
from tests.bookie.harness import LIMITS
from tests.bookie.memory_disk import MemoryDisk
from tests.sim.memory_index import MemoryIndex

ANY_PORT = Address("127.0.0.1", 0)


class Machine:
    """A metadata store and one bookie, on which tests start and stop brokers."""

    def __init__(self, store: EmbeddedStore) -> None:
        self.store = store

    @asynccontextmanager
    async def broker(
        self,
        name: str,
        listen: Address = ANY_PORT,
        advertised: Address | None = None,
        access: AccessSettings | None = None,
        tls: TlsSettings | None = None,
        listeners: dict[str, Address] | None = None,
        limits: BrokerLimits | None = None,
        gateway: GatewayLimits | None = None,
        object_store: ObjectStore | None = None,
        **settings,
    ) -> AsyncIterator[BrokerNode]:
        session = self.store.open_session()
        own_tls = None if tls is None else Tls(tls)
        node = BrokerNode(
            BrokerSettings(
                BrokerId(name),
                listen=listen,
                advertised=advertised,
                admin_listen=ANY_PORT,
                limits=limits or BrokerLimits(),
                gateway=gateway or GatewayLimits(),
                tls_port=0 if own_tls and not own_tls.required else None,
                access=access or AccessSettings(),
                listeners=listeners or {},
                **settings,
            ),
            session,
            TcpNetwork(),
            SystemClock(),
            random.Random(name),
            defaults=TopicPolicies(ensemble_size=1, write_quorum=1, ack_quorum=1),
            tls=own_tls,
            object_store=object_store,
        )
        await node.start()
        try:
            yield node
        finally:
            await node.stop()
            await session.close()


@asynccontextmanager
async def machine(
    seed: int | str = 1, metadata: Path | None = None, disk: MemoryDisk | None = None
) -> AsyncIterator[Machine]:
    """Run a machine, which continues from the `metadata` and `disk` of an earlier one if given."""
    is_new = metadata is None or not metadata.exists()
    store = EmbeddedStore.open(metadata)
    session = store.open_session()
    if is_new:
        await initialize_cluster(
            session, random_bytes=random.Random(seed).randbytes, clock=SystemClock()
        )
    bookie = BookieNode(
        BookieSettings(BookieId("k1"), limits=LIMITS),
        session,
        TcpNetwork(),
        disk or MemoryDisk(),
        MemoryIndex(),
        SystemClock(),
        random.Random(2),
        on_fatal=lambda _error: None,
    )
    await bookie.start()
    try:
        yield Machine(store)
    finally:
        await bookie.stop()
        await session.close()
        await store.close()
