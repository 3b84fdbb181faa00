"""Decides whether a peer's tenant or namespace may become one with the local one of its name.

Joined tenants have the same administrators. Joined namespaces have the same policies, which may
discard messages, and exchange their topics. So both clusters must have asked for it.
"""

import json
from collections.abc import Sequence
from contextlib import suppress

from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument, NotFound, ResourceExists
from magnetar.topic import DEFAULT_TENANT
from metadata.deletion_marks import STAMPS
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, TenantRepository
from metadata.topics import TopicRepository
from tenants.shared_settings import CLUSTERS, Stamped, clusters_in, has_own_settings, is_shared_with


async def is_joined(store: MetadataStore, name: str, peer: str) -> bool:
    """Return whether a tenant or a tenant/namespace exists here, and is shared with the peer."""
    tenant, _, local = name.partition("/")
    with suppress(NotFound):
        if not local:
            record, _ = await TenantRepository(store).get(tenant)
            return is_shared_with(record.unknown_fields, peer)
        namespace, _ = await NamespaceRepository(store).get(tenant, local)
        listed = cluster_names(namespace.policies.get("replication_clusters", ""))
        return peer in listed or CLUSTERS in namespace.unknown_fields.get(STAMPS, ())
    return False


async def refuse_unrelated(
    store: MetadataStore, name: str, theirs: Sequence[Stamped], *, peer: str, own_name: str
) -> None:
    """Raise ResourceExists if this cluster has its own tenant or tenant/namespace of that name."""
    if await is_joined(store, name, peer):
        return
    tenant, _, local = name.partition("/")
    values = {one.key: one for one in theirs}
    with suppress(NotFound):
        if not local and not await _accepts_tenant(store, tenant, values.get("admin_roles"), peer):
            raise ResourceExists(
                f"conflicting tenants: cluster {own_name} already has a tenant {tenant} of its own;"
                f" if both clusters mean the same tenant, turn replication on in {own_name} too, or"
                f" add {peer} to the tenant's allowed clusters there"
            )
        # The policies of a sender that only sends are not merged.
        is_merged = local and peer in clusters_in(values.get(CLUSTERS))
        if is_merged and await _is_in_use(store, tenant, local):
            raise ResourceExists(
                f"conflicting namespaces: cluster {own_name} already has messages or settings of"
                f" its own in {name}; to join both, set the policy replication_clusters in"
                f" {own_name} too"
            )


async def _accepts_tenant(
    store: MetadataStore, tenant: str, their_roles: Stamped | None, peer: str
) -> bool:
    record, _ = await TenantRepository(store).get(tenant)
    namespaces = await NamespaceRepository(store).list(tenant)
    for namespace in namespaces:  # it has asked, although its own round has not run yet
        with suppress(NotFound):
            found, _ = await NamespaceRepository(store).get(tenant, namespace)
            if peer in cluster_names(found.policies.get("replication_clusters", "")):
                return True
    if record.allowed_clusters or tenant != DEFAULT_TENANT:
        return peer in record.allowed_clusters
    # Every cluster has this tenant, so it is unrelated only if it is in use under other roles.
    if (their_roles.value if their_roles else "null") == json.dumps(record.admin_roles or None):
        return True
    for namespace in namespaces:
        if await _is_in_use(store, tenant, namespace):
            return False
    return not record.admin_roles


async def _is_in_use(store: MetadataStore, tenant: str, namespace: str) -> bool:
    """Return whether a namespace has settings or messages. A waiting consumer is no use yet."""
    record, _ = await NamespaceRepository(store).get(tenant, namespace)
    if has_own_settings(record):
        return True
    topics = TopicRepository(store)
    for name in await topics.list(tenant, namespace):
        with suppress(NotFound, InvalidArgument):  # it was deleted, or has partitions
            topic = await topics.peek(name)
            if topic.ledgers or topic.next_ordinal or topic.has_schedule:
                return True
    return False
