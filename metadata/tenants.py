"""Tenants, namespaces, and the policies of the cluster, a namespace or a topic."""

import builtins
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from magnetar.admin.acl_values import Acl, PatternPermission
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Array, Checked, Pairs, Sparse, UnknownFields
from metadata.json_forms import form_of
from metadata.records import RecordCodec
from metadata.store import ABSENT, Cancel, MetadataStore, child_names
from metadata.topics import names_in_buckets

type _Limit = Annotated[int, Checked(lambda limit: limit >= 0)]


@dataclass(frozen=True, slots=True)
class TenantRecord:
    """A tenant with its admin roles and allowed clusters. If `allowed_clusters` is empty, all
    clusters are allowed.
    """

    name: str
    admin_roles: tuple[str, ...] = ()
    allowed_clusters: tuple[str, ...] = ()
    properties: Pairs[str] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    limits: Sparse[Mapping[str, _Limit]] = field(default_factory=dict, hash=False)
    """The limits that are set, by name."""


@dataclass(frozen=True, slots=True)
class Grant:
    """A role's permission to produce or consume in a namespace, or on one topic of the namespace.

    If `subscription_prefix` is set, the grant covers only subscriptions whose names start with that
    prefix.
    """

    role: str
    actions: tuple[str, ...]
    topic: str = ""
    subscription_prefix: str = ""


@dataclass(frozen=True, slots=True)
class NamespaceRecord:
    """A namespace with its grants and its policies, which are JSON values by name."""

    tenant: str
    name: str
    policies: Mapping[str, Any] = field(default_factory=dict, hash=False)
    grants: Sparse[tuple[Grant, ...]] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    created_ms: Sparse[int] = 0
    """The namespace's creation time, or 0 if unknown. It distinguishes a recreated namespace from
    its predecessor.
    """
    acls: Sparse[tuple[Array[Acl], ...]] = ()
    pattern_permissions: Sparse[tuple[Array[PatternPermission], ...]] = ()
    description: Sparse[str] = ""
    tags: Sparse[tuple[str, ...]] = ()
    properties: Sparse[Pairs[str]] = ()
    period_starts_ms: Sparse[Mapping[str, int]] = field(default_factory=dict, hash=False)
    """As in `PoliciesRecord`."""


@dataclass(frozen=True, slots=True)
class PoliciesRecord:
    """Policies of the cluster or of one topic, by name, as JSON values."""

    policies: Mapping[str, Any] = field(default_factory=dict, hash=False)
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    period_starts_ms: Sparse[Mapping[str, int]] = field(default_factory=dict, hash=False)
    """For each policy that deletes unused things, the earliest start of its period."""


_TENANT: Final = RecordCodec("tenant", TenantRecord)
encode_tenant: Final = _TENANT.encode
decode_tenant: Final = _TENANT.decode


_NAMESPACE: Final = RecordCodec("namespace", NamespaceRecord)
encode_namespace: Final = _NAMESPACE.encode
decode_namespace: Final = _NAMESPACE.decode


_POLICIES: Final = RecordCodec("policies", PoliciesRecord)
encode_policies: Final = _POLICIES.encode
decode_policies: Final = _POLICIES.decode


acl_fields: Final = form_of(Array[Acl]).written
pattern_fields: Final = form_of(Array[PatternPermission]).written


class TenantRepository:
    """Stores the records of tenants under compare-and-set."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def create(self, record: TenantRecord) -> int:
        """Store a new tenant, and return its version. Raises AlreadyExists."""
        return await create_settled(self._store, paths.tenant(record.name), encode_tenant(record))

    async def get(self, name: str) -> tuple[TenantRecord, int]:
        """Return a tenant's record and version. Raises NotFound."""
        record = await self._store.get(paths.tenant(name))
        return decode_tenant(record.value), record.version

    async def update(self, record: TenantRecord, version: int) -> int:
        """Replace a tenant's record, and return the new version. Raises BadVersion or NotFound."""
        path = paths.tenant(record.name)
        return await put_settled(self._store, path, encode_tenant(record), version)

    async def delete(self, name: str, version: int | None = None) -> None:
        """Delete a tenant. Raises BadVersion, NotFound, or NotEmpty if the tenant has
        namespaces.
        """
        await delete_settled(self._store, paths.tenant(name), version)

    async def list(self) -> builtins.list[str]:
        """Return the sorted names of all tenants."""
        return await _names(self._store, paths.TENANTS)

    def watch_list(self, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after a tenant is created or deleted, and after a reconnect."""
        return self._store.watch(paths.TENANTS, callback)

    def watch(self, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the record changes, and after a reconnect."""
        return self._store.watch(paths.tenant(name), callback)


class NamespaceRepository:
    """Stores the records of namespaces under compare-and-set."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def create(self, record: NamespaceRecord) -> int:
        """Store a new namespace, and return its version.

        Raises AlreadyExists, or NotFound if the tenant does not exist.
        """
        await self._store.get(paths.tenant(record.tenant))
        path = paths.namespace(record.tenant, record.name)
        return await create_settled(self._store, path, encode_namespace(record))

    async def get(self, tenant: str, name: str) -> tuple[NamespaceRecord, int]:
        """Return a namespace's record and version. Raises NotFound."""
        record = await self._store.get(paths.namespace(tenant, name))
        return decode_namespace(record.value), record.version

    async def update(self, record: NamespaceRecord, version: int) -> int:
        """Replace a namespace's record, and return the new version.

        Raises BadVersion or NotFound.
        """
        path = paths.namespace(record.tenant, record.name)
        return await put_settled(self._store, path, encode_namespace(record), version)

    async def delete(self, tenant: str, name: str, version: int | None = None) -> None:
        """Delete a namespace.

        The caller must ensure that the namespace has no topics. Raises BadVersion or NotFound.
        """
        await delete_settled(self._store, paths.namespace(tenant, name), version)

    async def list(self, tenant: str) -> builtins.list[str]:
        """Return the sorted names of a tenant's namespaces."""
        return await _names(self._store, paths.tenant(tenant))

    def watch(self, tenant: str, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the record changes, and after a reconnect."""
        return self._store.watch(paths.namespace(tenant, name), callback)


class PolicyRepository:
    """Stores the policies of the cluster and of single topics.

    A namespace's policies are stored in the namespace's record instead.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get_cluster(self) -> tuple[PoliciesRecord, int]:
        """Return the cluster's policies and their version. Raises NotFound if none are set."""
        return await self._get(paths.CLUSTER_POLICIES)

    async def put_cluster(self, record: PoliciesRecord, version: int | None) -> int:
        """Store the cluster's policies, and return the new version.

        If `version` is None, the record is created. AlreadyExists is then raised if the record
        exists.
        """
        return await self._put(paths.CLUSTER_POLICIES, record, version)

    def watch_cluster(self, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(paths.CLUSTER_POLICIES, callback)

    async def get_topic(self, name: str) -> tuple[PoliciesRecord, int]:
        """Return a topic's own policies and their version. Raises NotFound if none are set."""
        return await self._get(paths.topic_policies(name))

    async def put_topic(self, name: str, record: PoliciesRecord, version: int | None) -> int:
        """Store a topic's own policies, and return the new version.

        If `version` is None, the record is created. AlreadyExists is then raised if the record
        exists.
        """
        return await self._put(paths.topic_policies(name), record, version)

    async def delete_topic(self, name: str, version: int | None = None) -> None:
        """Delete a topic's own policies. Raises BadVersion or NotFound."""
        await delete_settled(self._store, paths.topic_policies(name), version)

    async def topics(self, tenant: str, namespace: str) -> list[str]:
        """Return the sorted full names of a namespace's topics that have their own policies."""
        folder = paths.topic_policies_of(tenant, namespace)
        return await names_in_buckets(self._store, folder, tenant, namespace)

    def watch_topic(self, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the topic's policies change. Read them only after this call."""
        return self._store.watch(paths.topic_policies(name), callback, lambda: ABSENT)

    async def _get(self, path: str) -> tuple[PoliciesRecord, int]:
        record = await self._store.get(path)
        return decode_policies(record.value), record.version

    async def _put(self, path: str, record: PoliciesRecord, version: int | None) -> int:
        value = encode_policies(record)
        if version is None:
            return await create_settled(self._store, path, value)
        return await put_settled(self._store, path, value, version)


async def _names(store: MetadataStore, folder: str) -> list[str]:
    return sorted(map(paths.decode_name, await child_names(store, folder)))
