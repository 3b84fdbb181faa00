"""The gRPC handlers for tenants, namespaces, policies, brokers, bookies and events."""

from collections.abc import Mapping

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.topics.listing import split_namespace
from magnetar.admin.codec import fill, page_of, policy_message, policy_of
from magnetar.admin.values import PolicyValue
from magnetar.errors import InvalidArgument
from magnetar.topic import TopicName
from magnetar.wire import admin_pb2 as pb


class TenantCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._tenants = administration.tenants
        self._labels = administration.labels
        self._limits = administration.tenant_limits
        self._namespace_creation = administration.namespace_creation
        self._namespace_deletion = administration.namespace_deletion
        self._policies = administration.policies
        self._cluster = administration.cluster
        self._events = administration.events
        self._members = administration.members

    @serves(ops.Tenants.create_tenant)
    async def CreateTenant(self, request: pb.CreateTenantRequest, reply: pb.TenantReply) -> None:
        fill(
            reply.tenant,
            await self._tenants.create_tenant(
                request.tenant,
                admin_roles=tuple(request.admin_roles),
                allowed_clusters=tuple(request.allowed_clusters),
                properties=dict(request.properties),
            ),
        )

    @serves(ops.Tenants.list_tenants)
    async def ListTenants(self, _: pb.ListTenantsRequest, reply: pb.NamesReply) -> None:
        reply.names.extend(await self._tenants.list_tenants())

    @serves(ops.Tenants.get_tenant)
    async def GetTenant(self, request: pb.GetTenantRequest, reply: pb.TenantReply) -> None:
        fill(reply.tenant, await self._tenants.get_tenant(request.tenant))

    @serves(ops.Tenants.update_tenant)
    async def SetTenantAllowedClusters(
        self, request: pb.SetTenantAllowedClustersRequest, reply: pb.TenantReply
    ) -> None:
        clusters = tuple(request.clusters)
        changed = await self._tenants.update_tenant(request.tenant, allowed_clusters=clusters)
        fill(reply.tenant, changed)

    @serves(ops.Tenants.delete_tenant)
    async def DeleteTenant(self, request: pb.DeleteTenantRequest, _: pb.DoneReply) -> None:
        await self._tenants.delete_tenant(request.tenant)

    @serves(ops.AdministeredLimits.get)
    async def GetTenantLimits(
        self, request: pb.GetTenantRequest, reply: pb.TenantLimitsReply
    ) -> None:
        fill(reply.limits, await self._limits.get(request.tenant))

    @serves(ops.AdministeredLimits.set)
    async def SetTenantLimits(
        self, request: pb.SetTenantLimitsRequest, reply: pb.TenantLimitsReply
    ) -> None:
        fill(reply.limits, await self._limits.set(request.tenant, dict(request.changes)))

    @serves(ops.AdministeredLimits.usage)
    async def GetTenantUsage(
        self, request: pb.GetTenantRequest, reply: pb.TenantUsageReply
    ) -> None:
        fill(reply.usage, await self._limits.usage(request.tenant))

    @serves(ops.NamespaceCreation.create)
    async def CreateNamespace(
        self, request: pb.CreateNamespaceRequest, reply: pb.NamespaceReply
    ) -> None:
        policies = {key: policy_of(value) for key, value in request.policies.items()}
        fill(reply.namespace, await self._namespace_creation.create(request.namespace, policies))

    @serves(ops.Tenants.list_namespaces)
    async def ListNamespaces(self, request: pb.ListNamespacesRequest, reply: pb.NamesReply) -> None:
        reply.names.extend(await self._tenants.list_namespaces(request.tenant))

    @serves(ops.Tenants.get_namespace)
    async def GetNamespace(self, request: pb.GetNamespaceRequest, reply: pb.NamespaceReply) -> None:
        found = await self._tenants.get_namespace(*split_namespace(request.namespace))
        fill(reply.namespace, found)

    @serves(ops.NamespaceLabels.set_properties)
    async def SetNamespaceProperties(
        self, request: pb.SetNamespacePropertiesRequest, _: pb.DoneReply
    ) -> None:
        changes = {**dict.fromkeys(request.removed), **request.properties}
        await self._labels.set_properties(request.namespace, changes)

    @serves(ops.NamespaceDeletion.delete)
    async def DeleteNamespace(self, request: pb.DeleteNamespaceRequest, _: pb.DoneReply) -> None:
        await self._namespace_deletion.delete(*split_namespace(request.namespace))

    @serves(ops.Tenants.change_namespace_policies)
    async def SetPolicies(self, request: pb.SetPoliciesRequest, reply: pb.PoliciesReply) -> None:
        changes = {
            change.name: policy_of(change.value) if change.HasField("value") else None
            for change in request.changes
        }
        namespace, topic = _level(request)
        if topic is not None:
            await self._tenants.change_topic_policies(topic, changes)
        elif namespace is not None:
            await self._tenants.change_namespace_policies(*namespace, changes)
        else:
            await self._tenants.change_cluster_policies(changes)
        await self._get(namespace, topic, reply)

    @serves(ops.Policies.of_namespace)
    async def GetPolicies(self, request: pb.GetPoliciesRequest, reply: pb.PoliciesReply) -> None:
        await self._get(*_level(request), reply)

    async def _get(
        self, namespace: tuple[str, str] | None, topic: TopicName | None, reply: pb.PoliciesReply
    ) -> None:
        found: Mapping[str, PolicyValue]
        if topic is not None:
            found = await self._policies.of_topic(topic)
        elif namespace is not None:
            found = await self._policies.of_namespace(*namespace)
        else:
            found = await self._policies.of_cluster()
        for name, value in found.items():
            reply.policies[name].CopyFrom(policy_message(value))

    @serves(ops.Policies.effective)
    async def EffectivePolicies(
        self, request: pb.GetPoliciesRequest, reply: pb.EffectivePoliciesReply
    ) -> None:
        namespace, topic = _level(request)
        for one in await self._policies.effective(namespace=namespace, topic=topic):
            fill(reply.policies.add(), one)

    @serves(ops.Members.brokers)
    async def ListBrokers(self, _: pb.ListBrokersRequest, reply: pb.ListBrokersReply) -> None:
        for one in await self._members.brokers():
            fill(reply.brokers.add(), one)

    @serves(ops.Members.bookies)
    async def ListBookies(self, request: pb.ListBookiesRequest, reply: pb.ListBookiesReply) -> None:
        list_bookies = self._cluster.bookie_usage if request.with_usage else self._members.bookies
        for bookie in await list_bookies():
            fill(reply.bookies.add(), bookie)

    @serves(ops.EventListing.list)
    async def ListEvents(self, request: pb.ListEventsRequest, reply: pb.EventsReply) -> None:
        fill(reply, await self._events.list(page_of(request.page)))


def _level(
    request: pb.SetPoliciesRequest | pb.GetPoliciesRequest,
) -> tuple[tuple[str, str] | None, TopicName | None]:
    """Return the (namespace, topic) whose policies the request refers to.

    Both values are None for the cluster's policies. Raises InvalidArgument if the request names
    both a namespace and a topic.
    """
    if request.namespace and request.topic:
        raise InvalidArgument(
            "give a namespace or a topic, not both; omit both for the cluster's policies"
        )
    if request.topic:
        return None, TopicName.parse(request.topic)
    return (split_namespace(request.namespace) if request.namespace else None), None
