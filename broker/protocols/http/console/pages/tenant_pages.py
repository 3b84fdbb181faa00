"""Tenants, namespaces and their permissions."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    TENANT,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages.topic_pages import topic_table
from broker.service.administration import operations as ops
from broker.service.administration.cluster.view import ClusterUsage
from magnetar.admin.values import Permission

MAX_NAMED_USERS: Final = 10


class TopicTotals(NamedTuple):
    """A tenant or namespace, with the sums over its topics."""

    name: str
    topics: int = 0
    backlog_messages: int = 0
    storage_bytes: int = 0
    has_all_topics: bool = True
    has_all_figures: bool = True
    is_backlog_upper_bound: bool = False


async def _groups(
    call: PageCall, names: Iterable[str], usage: ClusterUsage, depth: int
) -> Listing[TopicTotals]:
    """List the groups. `depth` is the number of parts in their names."""
    is_whole = usage.has_all_topics
    groups = {name: TopicTotals(name, 0, 0, 0, is_whole, is_whole) for name in names}
    internal = await call.broker.internal_topics.among(one.name for one in usage.topics)
    for topic in usage.topics:
        name = "/".join(topic.name.split("/")[2 : 2 + depth])
        if (one := groups.get(name)) is not None:
            groups[name] = TopicTotals(
                name,
                one.topics + (topic.name not in internal),
                one.backlog_messages + topic.total_backlog_messages,
                one.storage_bytes + topic.storage_bytes,
                is_whole,
                one.has_all_figures and topic.known,
                one.is_backlog_upper_bound or topic.is_backlog_upper_bound,
            )
    columns = {
        "name": lambda one: one.name,
        "topics": lambda one: one.topics,
        "backlog": lambda one: one.backlog_messages,
        "storage": lambda one: one.storage_bytes,
    }
    return Listing("groups", groups.values(), call.query, columns)


def _permissions(call: PageCall, found: Iterable[Permission]) -> Listing[Permission]:
    return Listing("grants", found, call.query, {"role": lambda one: one.role}, page_rows=20)


async def _tenants(call: PageCall) -> Values:
    usage = await call.administration.cluster.usage()
    names = await call.administration.tenants.list_tenants()
    own = [name for name in names if await call.may(ops.AdministeredLimits.usage, Resource(name))]
    return {"usage": usage, "groups": await _groups(call, own, usage, 1)}


async def _tenant(call: PageCall) -> Values:
    api, tenant = call.administration, call.resource.tenant
    names = await api.tenants.list_namespaces(tenant)
    usage = await api.cluster.usage(f"{tenant}/")
    return {
        "usage": usage,
        "groups": await _groups(call, names, usage, 2),
        "grants": _permissions(call, await api.permissions.list(tenant=tenant)),
        "limits": await _limits(call),
    }


async def _limits(call: PageCall) -> list[tuple[str, int, int | None, bool]]:
    """Return each of the tenant's limits: its name, value and usage, and whether that is exact."""
    api, tenant = call.administration, call.resource.tenant
    limits = {x: y for x, y in asdict(await api.tenant_limits.get(tenant)).items() if y}
    if not limits:
        return []
    used = asdict(await api.tenant_limits.usage(tenant))
    if "max_connections" in limits:
        used["connections"] = await api.connections.most_at_one_broker(tenant)
    inexact = "max_storage_bytes" if used["lacks_topics"] else ""
    return [(x, limit, used[x.removeprefix("max_")], x != inexact) for x, limit in limits.items()]


async def _namespace(call: PageCall) -> Values:
    api, resource = call.administration, call.resource
    await api.tenants.get_namespace(resource.tenant, resource.namespace)
    usage = await api.cluster.usage(f"{call.namespace}/")
    may_list = await call.may(ops.Permissions.list)
    grants = await api.permissions.list(namespace=call.namespace) if may_list else ()
    return {
        "usage": usage,
        **await topic_table(call, usage.topics),
        "grants": _permissions(call, grants),
    }


async def _create_tenant(call: PageCall) -> Done:
    roles = [role for one in call.text("roles").split(",") if (role := one.strip())]
    made = await call.administration.tenants.create_tenant(call.text("name"), admin_roles=roles)
    return Done(url("tenant", tenant=made.name), f"Created the tenant {made.name}.")


async def _create_namespace(call: PageCall) -> Done:
    tenants = call.administration.tenants
    made = await tenants.create_namespace(call.resource.tenant, call.text("name"))
    return Done(url("namespace", namespace=made.name), f"Created the namespace {made.name}.")


async def _ask_to_delete(call: PageCall) -> Question:
    kind, content = ("namespace", "topics") if call.namespace else ("tenant", "namespaces")
    own = f"settings{', consumer groups, exchanges' * bool(call.namespace)} and permissions"
    users = [] if call.namespace else await call.administration.users.list(call.resource.tenant)
    return Question(
        f"Delete the {kind} {call.namespace or call.resource.tenant}?",
        f"This deletes its {own}, and no messages: a {kind} that still has {content} cannot be"
        f" deleted.{_deleted_users(users)}",
        f"Delete {kind}",
    )


def _deleted_users(names: Sequence[str]) -> str:
    if not names:
        return ""
    more = len(names) - MAX_NAMED_USERS
    named = ", ".join(names[:MAX_NAMED_USERS]) + f" and {more:,} more" * (more > 0)
    return f" It also deletes its user{'s' * (len(names) > 1)} {named}."


async def _delete_tenant(call: PageCall) -> Done:
    await call.administration.tenants.delete_tenant(call.resource.tenant)
    return Done(url("tenants"), f"Deleted the tenant {call.resource.tenant}.")


async def _delete_namespace(call: PageCall) -> Done:
    resource = call.resource
    await call.administration.namespace_deletion.delete(resource.tenant, resource.namespace)
    return Done(url("tenant", tenant=resource.tenant), f"Deleted the namespace {call.namespace}.")


def _target(call: PageCall) -> tuple[dict[str, str], str]:
    """Return what a grant applies to, and the page that lists it."""
    if not call.namespace:
        return {"tenant": call.resource.tenant}, url("tenant", tenant=call.resource.tenant)
    page = url("namespace", namespace=call.namespace)
    if local := call.text("local"):
        domain = "non-persistent" if call.text("domain") == "non-persistent" else "persistent"
        return {"topic": f"{domain}://{call.namespace}/{local}"}, page
    return {"namespace": call.namespace}, page


async def _grant(call: PageCall) -> Done:
    (target, page), role = _target(call), call.text("role")
    await call.administration.permissions.grant(
        role, call.text("actions").split(","), subscription_prefix=call.text("prefix"), **target
    )
    return Done(page, f"Granted {call.text('actions').replace(',', ' and ')} to {role}.")


async def _ask_to_revoke(call: PageCall) -> Question:
    return Question(
        f"Revoke the permission of {call.text('role')}?",
        "Its clients are disconnected unless another permission covers them. No messages are lost.",
        "Revoke",
    )


async def _revoke(call: PageCall) -> Done:
    target, page = _target(call)
    await call.administration.permissions.revoke(call.query.get("role", ""), **target)
    return Done(page, f"Revoked the permission of {call.text('role')}.")


PAGES: Final = (
    ConsolePage("tenants", ops.ANY_ROLE, _tenants),
    ConsolePage("tenant", ops.Tenants.list_namespaces, _tenant, TENANT),
    ConsolePage("namespace", ops.Topics.list, _namespace, NAMESPACE),
)
ACTIONS: Final = (
    Action("create-tenant", ops.Tenants.create_tenant, _create_tenant),
    Action("delete-tenant", ops.Tenants.delete_tenant, _delete_tenant, TENANT, _ask_to_delete),
    Action("create-namespace", ops.Tenants.create_namespace, _create_namespace, TENANT),
    Action(
        "delete-namespace",
        ops.NamespaceDeletion.delete,
        _delete_namespace,
        NAMESPACE,
        _ask_to_delete,
    ),
    Action("grant-tenant", ops.Permissions.grant, _grant, TENANT),
    Action("revoke-tenant", ops.Permissions.revoke, _revoke, TENANT, _ask_to_revoke),
    Action("grant", ops.Permissions.grant, _grant, NAMESPACE),
    Action("revoke", ops.Permissions.revoke, _revoke, NAMESPACE, _ask_to_revoke),
)
