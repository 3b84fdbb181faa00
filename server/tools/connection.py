"""Connects a command to the metadata and the bookies."""

import random
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final

from ledger.bookie_client import FramedBookieClient
from ledger.offload.limits import OffloadLimits
from ledger.offload.store import OffloadStore
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import CopyCounters
from ledger.repair.limits import RepairLimits
from magnetar.errors import NotSupported
from magnetar.runtime.clock import SystemClock
from metadata.bookies import BookieRepository
from metadata.cluster import ClusterKeys, read_cluster
from metadata.key_rotation import following_keys
from metadata.minimum_level import why_too_old
from metadata.store import MetadataStore
from server.object_stores import ObjectStores
from server.security import Security
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls

Cluster = RepairParts
_LIMITS: Final = RepairLimits(rate_bytes=128 << 20, check_interval_s=2.0)


@asynccontextmanager
async def connected(
    options: Mapping[str, Any], *, any_release: bool = False
) -> AsyncIterator[Cluster]:
    """Connect to the cluster that a command's options name.

    Raises ConnectionFailed, or NotFound if the cluster is not initialized. Without
    `any_release`, raises NotSupported if servers are too old: they could not read what a tool
    writes, and their copies would look lost.
    """
    security = Security.of(options)
    tls = security.load_tls()
    async with (
        security.session(options["metadata"], tls) as store,
        connected_to(store, tls) as parts,
    ):
        if not any_release and (reason := await why_too_old(store, parts.clock)):
            raise NotSupported(f"cannot work on this cluster: {reason}")
        yield parts


@asynccontextmanager
async def connected_to(store: MetadataStore, tls: Tls | None = None) -> AsyncIterator[Cluster]:
    """Connect to the bookies of the cluster that has this metadata."""
    clock, rng, keys = SystemClock(), random.SystemRandom(), ClusterKeys()
    async with AsyncExitStack() as stack:
        keys.update(await read_cluster(store))
        await stack.enter_async_context(following_keys(store, keys, "", clock))
        directory = BookieRepository(store).directory()
        await directory.start()
        stack.push_async_callback(directory.stop)
        client = FramedBookieClient(TcpNetwork(tls=tls), directory.address, keys, clock, rng)
        stack.push_async_callback(client.close)
        parts = RepairParts(
            store=store,
            directory=directory,
            client=client,
            clock=clock,
            random=rng,
            limits=_LIMITS,
            counters=CopyCounters(),
        )
        await parts.roster.refresh()
        yield parts


def objects_of(cluster: Cluster, options: Mapping[str, Any]) -> OffloadStore | None:
    """Return the cluster's objects in the store that a command's options name, if they do."""
    if (objects := ObjectStores.of(options).objects) is None:
        return None
    limits = OffloadLimits(rate_bytes=_LIMITS.rate_bytes)
    return OffloadStore(objects, cluster.store, cluster.clock, random.SystemRandom(), limits)
