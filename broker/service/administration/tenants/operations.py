"""The operations on tenants, namespaces and policies. `tenants` stores and validates them."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, override

from broker.access.context import require_principal
from broker.access.rules import LOOKUP, Resource
from broker.service.administration.operation import changes, reads
from broker.service.administration.topics.catalog import AdministeredCatalog
from broker.service.broker import Broker
from magnetar.admin.values import TenantInfo
from magnetar.errors import InvalidArgument
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from tenants.administration import TenantAdministration
from tenants.clusters import ClusterAdministration
from tenants.labels import LabelAdministration
from tenants.policy_view import PolicyView

PolicyChanges = Callable[[Mapping[str, Any]], Mapping[str, object]]
"""Returns the policies of a new topic, given those that an interrupted creation has left."""


def _tenant(name: str) -> Resource:
    return Resource(name)


def _namespace(tenant: str, name: str) -> Resource:
    return Resource(tenant, name)


def _namespace_of(topic: TopicName) -> Resource:
    return Resource(topic.tenant, topic.namespace)


def on_topic(topic: TopicName) -> Resource:
    return Resource.of(topic)


class Tenants(TenantAdministration):
    """Tenants, and the policies of all levels."""

    def __init__(
        self, broker: Broker, catalog: AdministeredCatalog, store: MetadataStore, **options: Any
    ) -> None:
        super().__init__(store, **options)
        self._access = broker.access
        self._catalog = catalog
        self._clusters = ClusterAdministration(store)

    list_tenants = reads("tenants.list")(TenantAdministration.list_tenants)
    get_tenant = reads("tenants.get")(TenantAdministration.get_tenant)
    administrators = reads("permissions.list")(TenantAdministration.administrators)
    delete_tenant = changes("tenants.delete", on=_tenant)(TenantAdministration.delete_tenant)

    list_namespaces = reads("namespaces.list")(TenantAdministration.list_namespaces)
    get_namespace = reads("namespaces.get")(TenantAdministration.get_namespace)
    check_deletable = reads("namespaces.get")(TenantAdministration.check_deletable)
    create_namespace = changes("namespaces.create", on=_namespace)(
        TenantAdministration.create_namespace
    )
    delete_namespace = changes("namespaces.delete", on=_namespace)(
        TenantAdministration.delete_namespace
    )

    check_planned = reads("policies.get")(TenantAdministration.check_planned)
    check_topic_policies = reads("policies.get")(TenantAdministration.check_topic_policies)
    change_cluster_policies = changes("policies.set")(TenantAdministration.change_cluster_policies)
    change_namespace_policies = changes("policies.set", on=_namespace)(
        TenantAdministration.change_namespace_policies
    )
    change_topic_policies = changes("policies.set", on=on_topic)(
        TenantAdministration.change_topic_policies
    )
    # As in Kafka, it needs a right on the cluster, which is the namespace, and none on the topic.
    change_replication_factor = changes("policies.set", on=_namespace_of)(
        TenantAdministration.change_topic_policies
    )
    create_topic_with_policies = changes("policies.set", on=on_topic)(
        TenantAdministration.create_topic_with_policies
    )

    @changes("tenants.create", on=_tenant)
    @override
    async def create_tenant(
        self,
        name: str,
        *,
        admin_roles: Sequence[str] = (),
        allowed_clusters: Sequence[str] = (),
        properties: Mapping[str, str] | None = None,
    ) -> TenantInfo:
        await self.check_clusters({*allowed_clusters})
        return await super().create_tenant(
            name, admin_roles=admin_roles, allowed_clusters=allowed_clusters, properties=properties
        )

    @changes("tenants.update", on=_tenant)
    @override
    async def update_tenant(
        self,
        name: str,
        *,
        admin_roles: Sequence[str] | None = None,
        allowed_clusters: Sequence[str] | None = None,
    ) -> TenantInfo:
        stored = (await self.get_tenant(name)).allowed_clusters
        await self.check_clusters({*(allowed_clusters or ())} - {*stored})
        return await super().update_tenant(
            name, admin_roles=admin_roles, allowed_clusters=allowed_clusters
        )

    @reads("cluster.get")
    async def check_clusters(self, clusters: set[str]) -> None:
        """Raise InvalidArgument unless each is this cluster or a registered peer."""
        known = [one.name for one in await self._clusters.list()] if clusters else []
        if unknown := clusters - {*known}:
            raise InvalidArgument(
                f"unknown cluster {min(unknown)}; known clusters: {', '.join(known)}"
            )

    @changes("topics.create", on=on_topic)
    async def create_configured_topic(
        self, topic: TopicName, partitions: int, policies: PolicyChanges, *, are_chosen: bool
    ) -> None:
        """Create a topic that has its policies from the start.

        As in Kafka, who may create a topic may choose them, unless that is denied to the caller.
        """
        if are_chosen:
            await self._access.check_not_refused(
                require_principal(), "policies.set", Resource.of(topic)
            )
        await self._create_topic(topic, partitions, policies)

    @changes(LOOKUP, on=on_topic, is_audited=False)
    async def create_topic_on_first_use(
        self, topic: TopicName, partitions: int, policies: PolicyChanges
    ) -> None:
        """Create a topic with a protocol's default policies."""
        await self._create_topic(topic, partitions, policies)

    async def _create_topic(
        self, topic: TopicName, partitions: int, policies: PolicyChanges
    ) -> None:
        await super().create_topic_with_policies(
            topic, policies, lambda: self._catalog.create(topic.full, partitions, None)
        )


class Policies(PolicyView):
    """The policies that are set at each level, and those that apply."""

    of_cluster = reads("policies.get")(PolicyView.of_cluster)
    of_namespace = reads("policies.get")(PolicyView.of_namespace)
    of_topic = reads("policies.get")(PolicyView.of_topic)
    of_topics = reads("policies.get")(PolicyView.of_topics)
    effective = reads("policies.get")(PolicyView.effective)


class NamespaceLabels(LabelAdministration):
    """The properties, description and tags of namespaces."""

    get = reads("namespaces.get")(LabelAdministration.get)
    properties = reads("namespaces.get")(LabelAdministration.properties)
    set = changes("namespaces.update")(LabelAdministration.set)
    set_properties = changes("namespaces.update")(LabelAdministration.set_properties)
