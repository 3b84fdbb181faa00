"""Checks and changes the ZooKeeper ACLs of a running cluster's nodes."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from magnetar.errors import NotFound
from magnetar.runtime.clock import Clock
from metadata.credentials import Subject
from metadata.paths import CLUSTER
from metadata.zookeeper.store import ZooKeeperStore

NODES_AT_ONCE: Final = 64
_ZOOKEEPERS_OWN: Final = "/zookeeper"


async def admits_everybody(store: ZooKeeperStore) -> bool:
    """Return whether the cluster key is open to everybody, or new nodes would be."""
    with suppress(NotFound):
        if await store.admits_everybody(CLUSTER):
            return True
    return await store.admits_everybody("/")


async def restrict_all(
    store: ZooKeeperStore, users: Collection[str | Subject], clock: Clock
) -> int:
    """Restrict all ZooKeeper nodes to the given SASL users and certificates.

    If `users` is empty, the nodes are opened to everyone instead. Returns the number of nodes whose
    ACL changed. The call is safe to repeat.
    """
    await store.check_admitted(users)
    total = int(await store.restrict("/", users))
    if total:
        # Running processes copy the root's ACL to new nodes, and read it with each heartbeat.
        await clock.sleep(store.session_timeout_s)
    while changed := await _walk(store, users):
        total += changed
    return total


async def _walk(store: ZooKeeperStore, users: Collection[str | Subject]) -> int:
    waiting = ["/"]

    async def visit(path: str) -> bool:
        try:
            changed = await store.restrict(path, users)
            children = [f"{path.rstrip('/')}/{name}" for name in await store.children(path)]
        except NotFound:
            return False
        waiting.extend(child for child in children if child != _ZOOKEEPERS_OWN)
        return changed

    changed = 0
    while batch := waiting[-NODES_AT_ONCE:]:
        del waiting[-NODES_AT_ONCE:]
        changed += sum(await asyncio.gather(*map(visit, batch)))
    return changed
