"""Routes for cluster, namespace and topic policies, under Pulsar's names and Magnetar's."""

from collections.abc import Callable, Mapping
from typing import Final

from pydantic import Field

from broker.protocols.http.rest.clusters import CLUSTER, check_own_name
from broker.protocols.http.rest.models import (
    BacklogQuota,
    Count,
    Effective,
    Model,
    Policies,
    PolicyChanges,
    QuotaType,
)
from broker.protocols.http.rest.offloading import check_store
from broker.protocols.http.rest.pulsar_policies import (
    COMPACTION_THRESHOLD,
    OFFLOAD_POLICIES,
    PULSAR_POLICIES,
    RETENTION,
    SUBSCRIPTION_EXPIRY,
    TTL,
    PulsarPolicy,
)
from broker.protocols.http.rest.quotas import (
    PolicyValues,
    QuotaChanges,
    check_eviction,
    quota_changes,
    quota_removal,
    quotas_of,
)
from broker.protocols.http.rest.route import TEXT, Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.topic import TopicName
from tenants.policy_view import DEFAULT

ROUTES: Final = RouteTable()
NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"
TOPIC: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}"
PULSAR_SCOPES: Final = {"a namespace": NAMESPACE, "a topic": TOPIC}
SCOPES: Final = {**PULSAR_SCOPES, "the cluster": CLUSTER}


class Quota(Model):
    """Selects the kind of backlog quota."""

    backlog_quota_type: QuotaType = "destination_storage"


class Applied(Model):
    """Whether to return the policy's effective value, which may be inherited."""

    applied: bool = False


class Ttl(Model):
    """A time to live in seconds."""

    message_ttl: Count = Field(alias="messageTTL")


class Expiration(Model):
    """The minutes without a consumer after which a subscription is deleted."""

    subscription_expiration_time: Count


_TOPIC_QUERIES: Final[dict[str | None, type[Model]]] = {
    TTL.path: Ttl,
    SUBSCRIPTION_EXPIRY.path: Expiration,
}
"""The policies whose value is a query parameter in a topic's route."""


async def _own_policies(call: Call) -> PolicyValues:
    policies = call.administration.policies
    if "topic" in call.path:
        return await policies.of_topic(TopicName.parse(call.topic))
    if "namespace" in call.path:
        return await policies.of_namespace(call.path["tenant"], call.path["namespace"])
    check_own_name(call)
    return await policies.of_cluster()


async def _set_or_applied(call: Call) -> PolicyValues:
    if not call.query.applied:
        return await _own_policies(call)
    return await _applied(call)


async def _applied(call: Call) -> PolicyValues:
    return {
        one.name: one.value
        for one in await _effective(call)
        # A size limit overrides this default.
        if (one.name, one.source, one.value) != ("retention_minutes", DEFAULT, 0)
    }


async def _change(
    call: Call, changes: Mapping[str, object], check: Callable[[PolicyValues], None] | None = None
) -> None:
    tenants = call.administration.tenants
    if "topic" in call.path:
        await tenants.change_topic_policies(TopicName.parse(call.topic), changes, check)
    elif "namespace" in call.path:
        await tenants.change_namespace_policies(
            call.path["tenant"], call.path["namespace"], changes, check
        )
    else:
        check_own_name(call)
        await tenants.change_cluster_policies(changes)


def _add_get(policy: PulsarPolicy, name: str, scope: str) -> None:
    @ROUTES.add(
        "GET",
        f"{SCOPES[scope]}/{name}",
        ops.Policies.of_namespace,
        summary=f"Get {name} of {scope}",
        response=policy.body | None,
        query=Applied,
    )
    async def get(call: Call) -> object:
        settings = await _set_or_applied(call)
        if policy is RETENTION and "retention_bytes" in settings:
            settings = {**await _applied(call), **settings}  # written back, 0 minutes would delete
        found = policy.of(settings)
        return policy.unset if found is None else found


def _add_set(policy: PulsarPolicy, name: str, scope: str) -> None:
    prefix = SCOPES[scope]
    query = _TOPIC_QUERIES.get(policy.path) if prefix == TOPIC else None
    body = policy.body | None if policy.null_removes else policy.body

    @ROUTES.add(
        "PUT" if policy is COMPACTION_THRESHOLD and prefix == NAMESPACE else policy.method,
        f"{prefix}/{name}",
        ops.Tenants.change_namespace_policies,
        summary=f"Set {name} of {scope}",
        body=None if query else body,
        query=query,
        bad_value=policy.bad_value,
    )
    async def set_policy(call: Call) -> None:
        if policy.null_removes and call.body is None:
            await _change(call, dict.fromkeys(policy.settings))
            return
        if policy is OFFLOAD_POLICIES:
            check_store(call, call.body)
        (value,) = call.query.model_dump().values() if query else (call.body,)
        await _change(call, policy.write(value))


def _add_remove(policy: PulsarPolicy, name: str, scope: str) -> None:
    prefix = SCOPES[scope]
    ending = "removeOffloadPolicies" if policy is OFFLOAD_POLICIES and prefix == NAMESPACE else name

    @ROUTES.add(
        "DELETE",
        f"{prefix}/{ending}",
        ops.Tenants.change_namespace_policies,
        summary=f"Remove {name} from {scope}",
    )
    async def remove(call: Call) -> None:
        await _change(call, dict.fromkeys(policy.settings))


def _add_pulsar_policies() -> None:
    for scope, prefix in PULSAR_SCOPES.items():
        for policy in PULSAR_POLICIES:
            name = policy.topic_path if prefix == TOPIC else policy.path
            if name is not None:
                _add_get(policy, name, scope)
                _add_set(policy, name, scope)
                _add_remove(policy, name, scope)


_add_pulsar_policies()


@ROUTES.add("GET", f"{NAMESPACE}/antiAffinity", ops.Policies.of_namespace, media=TEXT)
async def _get_anti_affinity(call: Call) -> str:
    """Get the anti-affinity group of a namespace."""
    return str((await _own_policies(call)).get("anti_affinity_group", ""))


@ROUTES.add("POST", f"{NAMESPACE}/antiAffinity", ops.Tenants.change_namespace_policies, body=str)
async def _set_anti_affinity(call: Call) -> None:
    """Set the anti-affinity group of a namespace."""
    await _change(call, {"anti_affinity_group": call.body or None})


@ROUTES.add("DELETE", f"{NAMESPACE}/antiAffinity", ops.Tenants.change_namespace_policies)
async def _remove_anti_affinity(call: Call) -> None:
    """Remove the anti-affinity group of a namespace."""
    await _change(call, {"anti_affinity_group": None})


@ROUTES.add(
    "GET", "{scope}/backlogQuotaMap", ops.Policies.of_namespace, scopes=PULSAR_SCOPES, query=Applied
)
async def _get_quotas(call: Call) -> dict[QuotaType, BacklogQuota]:
    """Get the backlog quotas of {scope}."""
    return quotas_of(await _set_or_applied(call))


@ROUTES.add(
    "POST",
    "{scope}/backlogQuota",
    ops.Tenants.change_namespace_policies,
    scopes=PULSAR_SCOPES,
    body=BacklogQuota,
    query=Quota,
)
async def _set_quota(call: Call) -> None:
    """Set a backlog quota of {scope}."""
    await _change_quota(
        call, quota_changes(call.query.backlog_quota_type, call.body, await _own_policies(call))
    )


@ROUTES.add(
    "DELETE",
    "{scope}/backlogQuota",
    ops.Tenants.change_namespace_policies,
    scopes=PULSAR_SCOPES,
    query=Quota,
)
async def _remove_quota(call: Call) -> None:
    """Remove a backlog quota from {scope}."""
    await _change_quota(
        call, quota_removal(call.query.backlog_quota_type, await _own_policies(call))
    )


async def _change_quota(call: Call, changes: QuotaChanges) -> None:
    policies, place = call.administration.policies, (call.path["tenant"], call.path["namespace"])
    above, below = [await policies.of_cluster()], []
    if "topic" in call.path:
        above.append(await policies.of_namespace(*place))
    else:
        below = await policies.of_topics(*place)
    await _change(
        call,
        changes,
        lambda own: check_eviction(call.query.backlog_quota_type, changes, above, own, below),
    )


@ROUTES.add("GET", "{scope}/policies", ops.Policies.of_namespace, scopes=SCOPES, response=Policies)
async def _get(call: Call) -> PolicyValues:
    """Get the policies set for {scope}, by Magnetar's names."""
    return await _own_policies(call)


@ROUTES.add(
    "POST",
    "{scope}/policies",
    ops.Tenants.change_namespace_policies,
    scopes=SCOPES,
    body=PolicyChanges,
)
async def _set(call: Call) -> None:
    """Change policies of {scope}, by Magnetar's names; null removes a policy."""
    await _change(call, call.body)


@ROUTES.add("GET", "{scope}/effectivePolicies", ops.Policies.effective, scopes=SCOPES)
async def _effective(call: Call) -> list[Effective]:
    """Get the effective policies of {scope}, with their sources."""
    check_own_name(call)
    topic = TopicName.parse(call.topic) if "topic" in call.path else None
    namespace = (call.path["tenant"], call.path["namespace"]) if "namespace" in call.path else None
    return [
        Effective(name=one.name, value=one.value, source=one.source, meaning=one.meaning)
        for one in await call.administration.policies.effective(namespace=namespace, topic=topic)
    ]
