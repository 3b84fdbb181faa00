"""Plans the changes of the cluster, a tenant or a namespace."""

from contextlib import suppress
from dataclasses import asdict

from broker.service.administration.resources.access_plans import (
    check_holder,
    plan_permissions,
    plan_users,
)
from broker.service.administration.resources.draft import (
    Draft,
    differences,
    limit_name,
    property_edit,
)
from broker.service.administration.resources.policy_plans import (
    cluster_edit,
    discard_at_new_peers,
    effective,
    inheritance_of,
)
from broker.service.administration.resources.stored_topics import topic_names
from broker.service.administration.resources.topic_plans import plan_topics
from magnetar.admin.policy_text import parse_policy_value
from magnetar.admin.resource_document import Plan, Remark, Stage
from magnetar.admin.values import TenantInfo, TenantUsage
from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.quantity import plain_number
from tenants.labels import LabelAdministration
from tenants.permissions import ADMIN, checked_actions
from tenants.roles import check_roles
from tenants.tenant_limits import NO_LIMITS, check_limit


async def make_plan(draft: Draft) -> Plan:
    """Plan the topics or users that the scope's section has, or else the scope itself."""
    with draft.checking(*draft.path):
        if "topics" in draft.wanted:
            await plan_topics(draft)
        elif "users" in draft.wanted:
            await plan_users(draft)
        elif draft.scope.namespace:
            await _plan_namespace(draft)
        elif draft.scope.tenant:
            await _plan_tenant(draft)
        else:
            await _plan_cluster(draft)
    return draft.plan


async def _plan_cluster(draft: Draft) -> None:
    services = draft.services
    edit = await cluster_edit(draft)
    if not edit.changes:
        return
    with draft.checking("policies") as path:
        await services.permit(draft.scope, "policies.set")
        effective(services.defaults, {}, edit.after)
        text = f"set policies of the cluster: {differences(edit.before, edit.changes)}"
        draft.add(path, Stage.CLUSTER_POLICIES, text, call="policies.set", changes=edit.changes)
        for tenant in await services.tenants.list_tenants():
            draft.plan.inheritors += await services.tenants.list_namespaces(tenant)


async def _plan_tenant(draft: Draft) -> None:
    services = draft.services
    tenant = None
    administrators: set[str] = set()
    with suppress(ResourceNotFound):
        tenant = await services.tenants.get_tenant(draft.name)
        administrators.update(await services.tenants.administrators(draft.name))
    if tenant is None:
        await services.permit(draft.scope, "tenants.create")
        with draft.checking(*draft.path, "allowed_clusters"):
            await services.tenants.check_clusters({*draft.wanted.get("allowed_clusters", ())})
        draft.add(
            draft.path,
            Stage.TENANTS,
            f"create {draft.scope}",
            call="tenants.create",
            tenant=draft.name,
            allowed_clusters=draft.wanted.get("allowed_clusters", []),
            properties=draft.wanted.get("properties", {}),
        )
    else:
        _check_unchangeable(draft, tenant)
    for index, role in enumerate(draft.wanted.get("admin_roles", ())):
        if role in administrators:
            continue
        administrators.add(role)
        with draft.checking(*draft.path, "admin_roles", index) as path:
            check_roles([role])
            await check_holder(draft, role)
            checked_actions(role, [ADMIN], possible=[ADMIN])
            await services.permit(draft.scope, "permissions.set")
            draft.add(
                path,
                Stage.GRANTS,
                f"make {role} an administrator of {draft.scope}",
                call="permissions.grant",
                role=role,
                actions=[ADMIN],
                tenant=draft.name,
            )
    await _plan_limits(draft, exists=tenant is not None)


def _check_unchangeable(draft: Draft, tenant: TenantInfo) -> None:
    with draft.checking(*draft.path, "allowed_clusters"):
        allowed = {*tenant.allowed_clusters}
        if {*draft.wanted.get("allowed_clusters", allowed)} != allowed:
            raise InvalidArgument(
                f"{draft.scope} may use {', '.join(sorted(allowed)) or 'all clusters'}; change"
                " that with `magnetar admin tenants set-clusters`, or correct the file"
            )
    with draft.checking(*draft.path, "properties"):
        if not draft.wanted.get("properties", {}).items() <= tenant.properties.items():
            raise InvalidArgument(
                f"{draft.scope} has other properties, which cannot change; correct the file"
            )


async def _plan_limits(draft: Draft, *, exists: bool) -> None:
    services = draft.services
    stored = asdict(await services.limits.get(draft.name) if exists else NO_LIMITS)
    changes = {}
    for name, text in draft.wanted.get("limits", {}).items():
        with draft.checking(*draft.path, "limits", name):
            value = 0 if text is None else plain_number(text)
            limit = check_limit(name, parse_policy_value(name, text) if value is None else value)
            if limit != stored[name]:
                await services.permit(draft.scope, "tenants.update")
                changes[name] = limit
    path = (*draft.path, "limits")
    if changes:
        draft.add(
            path,
            Stage.LIMITS,
            f"set limits of {draft.scope}: {differences(stored, changes)}",
            call="tenants.set_limits",
            tenant=draft.name,
            changes=changes,
        )
    limits = stored | changes
    is_counted = exists and any(limits.values())
    usage = await services.limits.usage(draft.name) if is_counted else TenantUsage()
    for name, used in (("max_topics", usage.topics), ("max_users", usage.users)):
        if limits[name]:
            draft.plan.room[limit_name(name, draft.scope)] = limits[name] - used
    size = changes.get("max_storage_bytes")
    if size and usage.topics and (usage.storage_bytes is None or usage.storage_bytes >= size):
        reason = (
            "at max_storage_bytes, messages that a first subscription skipped are deleted early"
        )
        draft.plan.discards.append(Remark(path, f"{draft.scope}: {reason}"))


async def _plan_namespace(draft: Draft) -> None:
    services = draft.services
    scope = draft.scope
    await services.permit(scope, "policies.get")
    inheritance = await inheritance_of(draft)
    edit = inheritance.edit
    shown = differences(edit.before, edit.changes)
    if not inheritance.exists:
        await services.permit(scope, "namespaces.create")
        draft.add(
            draft.path,
            Stage.NAMESPACES,
            f"create {scope}{shown and ': '}{shown}",
            call="namespaces.create",
            namespace=draft.name,
            policies=edit.changes,
        )
    elif edit.changes:
        await services.permit(scope, "policies.set")
        draft.add(
            (*draft.path, "policies"),
            inheritance.stage,
            f"set policies of {scope}: {shown}",
            call="policies.set",
            namespace=draft.name,
            changes=edit.changes,
        )
    if reason := discard_at_new_peers(draft, inheritance):
        draft.plan.discards.append(Remark((*draft.path, "policies"), f"{scope}: {reason}"))
    await _plan_properties(draft, exists=inheritance.exists)
    await plan_permissions(draft)
    final = inheritance.states[-1]
    if inheritance.exists and any(state != final for state in inheritance.states):
        draft.plan.inheritors = await topic_names(services, scope)
    if (limit := effective(services.defaults, final, {}).max_topics_per_namespace) > 0:
        sizes = await services.broker.catalog.sizes(scope.tenant, scope.namespace)
        draft.plan.room[limit_name("max_topics_per_namespace", scope)] = limit - sum(sizes.values())


async def _plan_properties(draft: Draft, *, exists: bool) -> None:
    services = draft.services
    labels = LabelAdministration(services.store)
    with draft.checking(*draft.path, "properties") as path:
        stored = await labels.properties(draft.name) if exists else {}
        changes, shown = property_edit(stored, draft.wanted, "namespace")
        if changes:
            await services.permit(draft.scope, "namespaces.update")
            draft.add(
                path,
                Stage.TOPICS,  # a new namespace exists by then
                f"set properties of {draft.scope}: {shown}",
                call="namespaces.set_properties",
                namespace=draft.name,
                changes=changes,
            )
