"""A cluster of its own for a benchmark of one protocol."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.open import open_store
from metadata.store import MetadataStore, child_names
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from serverlib.runtime.tcp import TcpNetwork


@contextmanager
def one_broker(
    outer: ProcessCluster, protocol: str, *more: str, options: Sequence[str] = ()
) -> Iterator[tuple[ProcessCluster, Address, int]]:
    """Start a cluster with one broker. Yield it, the protocol's address and the broker's pid."""
    ports: dict[str, Any] = dict.fromkeys((protocol, *more), True)
    with (
        tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder,
        ProcessCluster(Path(folder), brokers=1, broker_options=options, **ports) as cluster,
    ):
        (name,) = cluster.broker_names
        port = getattr(cluster, f"{protocol}_ports")[name]
        yield cluster, Address(LOOPBACK, port), cluster.children[name].pid


async def count_nodes(cluster: ProcessCluster) -> int:
    store = await open_store(cluster.metadata_url, network=TcpNetwork(), clock=SystemClock())
    try:
        return await _nodes_below(store, "")
    finally:
        await store.close()


async def _nodes_below(store: MetadataStore, path: str) -> int:
    names = await child_names(store, path or "/")
    return len(names) + sum([await _nodes_below(store, f"{path}/{one}") for one in names])
