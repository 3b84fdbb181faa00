"""The `magnetar cluster` commands that change the metadata. Each command opens its own metadata
session.
"""

import logging
import secrets
from contextlib import AbstractAsyncContextManager

from magnetar.errors import InvalidArgument
from magnetar.runtime.clock import SystemClock
from metadata.cluster import CLUSTER_KEY_BYTES, initialize_cluster, read_cluster
from metadata.credentials import users_of
from metadata.key_rotation import rotate_key
from metadata.open import SERVED_PREFIX
from metadata.store import MetadataStore
from server.security import Security
from tenants.administration import TenantAdministration
from tenants.policies import parse_changes


async def initialize_metadata(
    url: str, security: Security, policies: list[str]
) -> tuple[str, dict[str, object]]:
    """Create the cluster's records if they are missing, and set the given policies.

    Returns the cluster's id and the policies that were set.
    """
    changes = parse_changes(policies)
    async with _session(url, security) as store:
        cluster = await initialize_cluster(
            store, random_bytes=secrets.token_bytes, clock=SystemClock()
        )
        if changes:
            await TenantAdministration(store).change_cluster_policies(changes)
        return cluster.cluster_id, dict(changes)


async def rotate_cluster_key(url: str, security: Security, timeout_s: float) -> None:
    async with _session(url, security) as store:
        await rotate_key(store, secrets.token_bytes(CLUSTER_KEY_BYTES), SystemClock(), timeout_s)


async def protect_metadata(url: str, security: Security, *, undo: bool, dedicated: bool) -> int:
    """Set the ACLs of the cluster's nodes in ZooKeeper, and return how many nodes changed."""
    from metadata.zookeeper.acls import restrict_all
    from metadata.zookeeper.store import ZooKeeperStore

    if not security.logins:
        raise InvalidArgument(
            "no login was given; add --metadata-credentials FILE, where FILE lists the users who"
            " may access the metadata"
        )
    async with _session(url, security) as store:
        if not isinstance(store, ZooKeeperStore):
            raise InvalidArgument(
                "only ZooKeeper has ACLs; to protect a `magnetar metadata` server, start it with"
                " --metadata-credentials"
            )
        await read_cluster(store)  # a mistyped chroot may belong to another program
        if not store.chroot and not dedicated:
            raise InvalidArgument(
                "cannot change the ACLs: the metadata URL has no chroot, so the change would"
                " affect every node in ZooKeeper; add --dedicated if only this cluster uses this"
                " ZooKeeper"
            )
        users = [] if undo else users_of(security.logins)
        return await restrict_all(store, users, SystemClock())


def _session(url: str, security: Security) -> AbstractAsyncContextManager[MetadataStore]:
    logging.basicConfig(level=logging.WARNING)
    return security.session(url, security.load_tls() if url.startswith(SERVED_PREFIX) else None)
