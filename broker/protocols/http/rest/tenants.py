"""Routes for tenants and namespaces."""

from http import HTTPStatus
from typing import Final

from broker.protocols.http.rest.clusters import cluster_names
from broker.protocols.http.rest.models import (
    Bundles,
    Force,
    ListOf,
    MapOf,
    NamespacePolicies,
    Page,
    Tenant,
)
from broker.protocols.http.rest.offloading import check_store
from broker.protocols.http.rest.paging import Listed, page_of
from broker.protocols.http.rest.permissions import grants_of, wanted_grants
from broker.protocols.http.rest.pulsar_policies import (
    REPLICATION,
    Changes,
    changes_of,
    namespace_policies,
)
from broker.protocols.http.rest.route import TEXT, Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.errors import NotSupported

ROUTES: Final = RouteTable()
TENANT: Final = "/admin/v2/tenants/{tenant}"
NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"


@ROUTES.add("GET", "/admin/v2/tenants", ops.Tenants.list_tenants, response=list[str], query=Page)
async def _tenants(call: Call) -> Listed:
    """List the tenants."""
    return page_of(await call.administration.tenants.list_tenants(), call.query)


@ROUTES.add("GET", TENANT, ops.Tenants.get_tenant)
async def _tenant(call: Call) -> Tenant:
    """Get a tenant."""
    tenant = await call.administration.tenants.get_tenant(call.path["tenant"])
    return Tenant(
        admin_roles=[*tenant.admin_roles],
        allowed_clusters=[*(tenant.allowed_clusters or await cluster_names(call))],
    )


@ROUTES.add("PUT", TENANT, ops.Tenants.create_tenant, body=Tenant | None)
async def _create_tenant(call: Call) -> None:
    """Create a tenant."""
    wanted: Tenant = call.body or Tenant()
    await call.administration.tenants.create_tenant(
        call.path["tenant"],
        admin_roles=wanted.admin_roles or (),
        allowed_clusters=wanted.allowed_clusters or (),
    )


@ROUTES.add("POST", TENANT, ops.Tenants.update_tenant, body=Tenant)
async def _update_tenant(call: Call) -> None:
    """Change a tenant."""
    wanted: Tenant = call.body
    await call.administration.tenants.update_tenant(
        call.path["tenant"],
        admin_roles=wanted.admin_roles,
        allowed_clusters=wanted.allowed_clusters,
    )


def _refuse_force(call: Call, inside: str) -> None:
    if call.query.force:
        raise NotSupported(f"`force` is not supported; delete the {inside} first, and omit `force`")


@ROUTES.add("DELETE", TENANT, ops.Tenants.delete_tenant, query=Force, in_use=HTTPStatus.CONFLICT)
async def _delete_tenant(call: Call) -> None:
    """Delete a tenant without namespaces."""
    _refuse_force(call, "namespaces")
    await call.administration.tenants.delete_tenant(call.path["tenant"])


@ROUTES.add(
    "GET",
    "/admin/v2/namespaces/{tenant}",
    ops.Tenants.list_namespaces,
    response=list[str],
    query=Page,
)
async def _namespaces(call: Call) -> Listed:
    """List the namespaces of a tenant."""
    names = await call.administration.tenants.list_namespaces(call.path["tenant"])
    return page_of(names, call.query)


@ROUTES.add("GET", NAMESPACE, ops.Tenants.get_namespace)
async def _namespace(call: Call) -> NamespacePolicies:
    """Get the policies of a namespace, by Pulsar's names."""
    found = await call.administration.tenants.get_namespace(
        call.path["tenant"], call.path["namespace"]
    )
    return namespace_policies(found.policies, call.broker.peers.own_name).model_copy(
        update={
            "replication_clusters": await _replication(call),
            "bundles": Bundles(),
            "properties": await _properties(call) or None,
            "auth_policies": await grants_of(call),
        }
    )


@ROUTES.add("PUT", NAMESPACE, ops.NamespaceCreation.create, body=NamespacePolicies | None)
async def _create_namespace(call: Call) -> None:
    """Create a namespace."""
    wanted: NamespacePolicies = call.body or NamespacePolicies()
    check_store(call, wanted.offload_policies)
    policies = changes_of(
        wanted,
        call.broker.peers.own_name,
        await call.administration.policies.of_cluster(),
        has_store=call.broker.parts.offloading is not None,
    )
    policies |= _replicating_to(call, wanted.replication_clusters)
    await call.administration.namespace_creation.create(
        call.namespace,
        policies,
        grants=wanted_grants(call.namespace, wanted.auth_policies),
        properties=wanted.properties,
    )


@ROUTES.add(
    "DELETE", NAMESPACE, ops.NamespaceDeletion.delete, query=Force, in_use=HTTPStatus.CONFLICT
)
async def _delete_namespace(call: Call) -> None:
    """Delete a namespace without topics."""
    _refuse_force(call, "topics")
    await call.administration.namespace_deletion.delete(call.path["tenant"], call.path["namespace"])


async def _exists(call: Call) -> None:
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])


@ROUTES.add("GET", f"{NAMESPACE}/replication", ops.Tenants.get_namespace, response=list[str])
async def _replication(call: Call) -> object:
    """Get the replication clusters of a namespace."""
    found = await call.administration.tenants.get_namespace(
        call.path["tenant"], call.path["namespace"]
    )
    return REPLICATION.of(found.policies) or [call.broker.peers.own_name]


def _replicating_to(call: Call, clusters: list[str] | None) -> Changes:
    """Return the policy change that replicates a namespace to `clusters`.

    As in Pulsar, a list that holds only the local cluster means no replication.
    """
    others = {*(clusters or ())} - {call.broker.peers.own_name}
    return REPLICATION.write(clusters if others else None)


@ROUTES.add(
    "POST",
    f"{NAMESPACE}/replication",
    ops.Tenants.change_namespace_policies,
    body=ListOf[str],
    bad_value=HTTPStatus.FORBIDDEN,
)
async def _replicate(call: Call) -> None:
    """Set the replication clusters of a namespace."""
    await call.administration.tenants.change_namespace_policies(
        call.path["tenant"], call.path["namespace"], _replicating_to(call, call.body)
    )


@ROUTES.add("GET", f"{NAMESPACE}/bundles", ops.Tenants.get_namespace)
async def _bundles(call: Call) -> Bundles:
    """Get the bundles of a namespace; there is always exactly one."""
    await _exists(call)
    return Bundles()


@ROUTES.add("GET", f"{NAMESPACE}/properties", ops.NamespaceLabels.properties)
async def _properties(call: Call) -> dict[str, str]:
    """Get the properties of a namespace."""
    return await call.administration.labels.properties(call.namespace)


@ROUTES.add(
    "PUT", f"{NAMESPACE}/properties", ops.NamespaceLabels.set_properties, body=MapOf[str, str]
)
async def _set_properties(call: Call) -> None:
    """Set properties of a namespace, and keep the others."""
    await call.administration.labels.set_properties(call.namespace, call.body)


@ROUTES.add("DELETE", f"{NAMESPACE}/properties", ops.NamespaceLabels.set_properties)
async def _clear_properties(call: Call) -> None:
    """Remove all properties of a namespace."""
    removals = dict.fromkeys(await _properties(call))
    await call.administration.labels.set_properties(call.namespace, removals)


@ROUTES.add("GET", f"{NAMESPACE}/property/{{key}}", ops.NamespaceLabels.get, media=TEXT)
async def _property(call: Call) -> str | None:
    """Get a property of a namespace."""
    return (await _properties(call)).get(call.path["key"])


@ROUTES.add("PUT", f"{NAMESPACE}/property/{{key}}/{{value}}", ops.NamespaceLabels.set_properties)
async def _set_property(call: Call) -> None:
    """Set a property of a namespace."""
    changes = {call.path["key"]: call.path["value"]}
    await call.administration.labels.set_properties(call.namespace, changes)


@ROUTES.add(
    "DELETE", f"{NAMESPACE}/property/{{key}}", ops.NamespaceLabels.set_properties, media=TEXT
)
async def _remove_property(call: Call) -> str | None:
    """Remove a property of a namespace, and return its value."""
    key = call.path["key"]
    return (await call.administration.labels.set_properties(call.namespace, {key: None})).get(key)
