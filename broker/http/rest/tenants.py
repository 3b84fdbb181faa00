"""Routes about the cluster's name, tenants and namespaces."""

from __future__ import annotations

from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

from broker.http.rest.models import Bundles, Cluster, Force, NamespacePolicies, Page, Tenant
from broker.http.rest.paging import Listed, page_of
from broker.http.rest.permissions import grants_of, wanted_grants
from broker.http.rest.pulsar_policies import changes_of, namespace_policies
from broker.http.rest.route import CLUSTER, Call, Route
from broker.http.rest.urls import urls_of
from magnetar.admin.values import TenantInfo
from magnetar.errors import InvalidArgument, NotSupported, ResourceNotFound

TENANT: Final = "/admin/v2/tenants/{tenant}"
NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"


async def _clusters(_: Call) -> list[str]:
    return [CLUSTER]


async def _cluster(call: Call) -> Cluster:
    if call.path["cluster"] != CLUSTER:
        raise ResourceNotFound(
            f"there is no cluster {call.path['cluster']}; this one is called {CLUSTER}")
    urls = urls_of(await call.administration.members.registrations())
    return Cluster(
        service_url=urls.http, service_url_tls=urls.https, broker_service_url=urls.grpc,
        broker_service_url_tls=urls.grpc_tls)


async def _tenants(call: Call) -> Listed:
    return page_of(await call.administration.tenants.list_tenants(), call.query)


def _check_clusters(names: Iterable[str] | None, stored: Iterable[str] = ()) -> None:
    if unknown := {*(names or ())} - {CLUSTER, *stored}:
        raise InvalidArgument(f"there is no cluster {min(unknown)}; this one is called {CLUSTER}")


def _told(tenant: TenantInfo) -> Tenant:
    return Tenant(
        admin_roles=[*tenant.admin_roles],
        allowed_clusters=[*(tenant.allowed_clusters or (CLUSTER,))],
    )


async def _tenant(call: Call) -> Tenant:
    return _told(await call.administration.tenants.get_tenant(call.path["tenant"]))


async def _create_tenant(call: Call) -> None:
    wanted: Tenant = call.body or Tenant()
    _check_clusters(wanted.allowed_clusters)
    await call.administration.tenants.create_tenant(
        call.path["tenant"], admin_roles=wanted.admin_roles or (),
        allowed_clusters=wanted.allowed_clusters or ())


async def _update_tenant(call: Call) -> None:
    wanted: Tenant = call.body
    before = await call.administration.tenants.get_tenant(call.path["tenant"])
    _check_clusters(wanted.allowed_clusters, before.allowed_clusters)
    await call.administration.tenants.update_tenant(
        call.path["tenant"], admin_roles=wanted.admin_roles,
        allowed_clusters=wanted.allowed_clusters)


def _refuse_force(call: Call, inside: str) -> None:
    if call.query.force:
        raise NotSupported(
            f"nothing is deleted together with its {inside}: delete them first, and leave out"
            " `force`")


async def _delete_tenant(call: Call) -> None:
    _refuse_force(call, "namespaces")
    await call.administration.tenants.delete_tenant(call.path["tenant"])


async def _namespaces(call: Call) -> Listed:
    names = await call.administration.tenants.list_namespaces(call.path["tenant"])
    return page_of(names, call.query)


async def _namespace(call: Call) -> NamespacePolicies:
    found = await call.administration.tenants.get_namespace(
        call.path["tenant"], call.path["namespace"])
    return namespace_policies(found.policies).model_copy(update={
        "replication_clusters": [CLUSTER], "bundles": Bundles(),
        "auth_policies": await grants_of(call),
    })


async def _create_namespace(call: Call) -> None:
    wanted: NamespacePolicies = call.body or NamespacePolicies()
    _check_clusters(wanted.replication_clusters)
    grants = wanted_grants(call.namespace, wanted.auth_policies)
    await call.administration.tenants.create_namespace(
        call.path["tenant"], call.path["namespace"], changes_of(wanted))
    for one in grants:
        await call.administration.permissions.grant(
            one.role, one.actions, namespace="" if one.topic else call.namespace, topic=one.topic)


async def _delete_namespace(call: Call) -> None:
    _refuse_force(call, "topics")
    await call.administration.tenants.delete_namespace(
        call.path["tenant"], call.path["namespace"])


async def _exists(call: Call) -> None:
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])


async def _replication(call: Call) -> list[str]:
    await _exists(call)
    return [CLUSTER]


async def _replicate(call: Call) -> None:
    await _exists(call)
    if {*call.body} != {CLUSTER}:
        raise InvalidArgument(f"every namespace is in the cluster {CLUSTER}, and in no other")


async def _bundles(call: Call) -> Bundles:
    await _exists(call)
    return Bundles()


ROUTES: Final = (
    Route(
        "GET", "/admin/v2/clusters", "cluster.get", "Names of clusters: always one", _clusters,
        answer=list[str]),
    Route(
        "GET", "/admin/v2/clusters/{cluster}", "cluster.get", "Where the cluster is reached",
        _cluster, answer=Cluster),
    Route(
        "GET", "/admin/v2/tenants", "tenants.list", "All tenants", _tenants, answer=list[str],
        query=Page),
    Route("GET", TENANT, "tenants.get", "A tenant", _tenant, answer=Tenant),
    Route("PUT", TENANT, "tenants.create", "Create a tenant", _create_tenant, body=Tenant | None),
    Route("POST", TENANT, "tenants.update", "Change a tenant", _update_tenant, body=Tenant),
    Route(
        "DELETE", TENANT, "tenants.delete", "Delete a tenant without namespaces", _delete_tenant,
        query=Force, in_use=HTTPStatus.CONFLICT),
    Route(
        "GET", "/admin/v2/namespaces/{tenant}", "namespaces.list", "Namespaces of a tenant",
        _namespaces, answer=list[str], query=Page),
    Route(
        "GET", NAMESPACE, "namespaces.get", "A namespace's policies, by Pulsar's names",
        _namespace, answer=NamespacePolicies),
    Route(
        "PUT", NAMESPACE, "namespaces.create", "Create a namespace", _create_namespace,
        body=NamespacePolicies | None),
    Route(
        "DELETE", NAMESPACE, "namespaces.delete", "Delete a namespace without topics",
        _delete_namespace, query=Force, in_use=HTTPStatus.CONFLICT),
    Route(
        "GET", f"{NAMESPACE}/replication", "namespaces.get", "The clusters that have a namespace",
        _replication, answer=list[str]),
    Route(
        "POST", f"{NAMESPACE}/replication", "namespaces.update",
        "Accepts only the one cluster there is", _replicate, body=list[str],
        bad_value=HTTPStatus.FORBIDDEN),
    Route(
        "GET", f"{NAMESPACE}/bundles", "namespaces.get",
        "Its ranges of topic names: one, since brokers own topics one by one", _bundles,
        answer=Bundles),
)
