"""Routes for cluster, namespace and topic policies, under Pulsar's names and Magnetar's."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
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
from broker.protocols.http.rest.route import TEXT, Call, Route
from magnetar.topic import TopicName
from tenants.policy_view import DEFAULT

LEVELS: Final = {
    "namespace": "/admin/v2/namespaces/{tenant}/{namespace}",
    "topic": "/admin/v2/{domain}/{tenant}/{namespace}/{topic}",
}


class Quota(Model):
    """Selects the kind of backlog quota."""

    backlog_quota_type: QuotaType = "destination_storage"


class Applied(Model):
    """Whether to return the policy's effective value, which may be inherited."""

    applied: bool = False


class Ttl(Model):
    """A time to live in seconds."""

    message_ttl: Count = Field(alias="messageTTL")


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
        if (one.name, one.source) != ("retention_minutes", DEFAULT)  # a size limit overrides it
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


def _routes_of(policy: PulsarPolicy, name: str, level: str) -> Iterator[Route]:
    async def get(call: Call) -> object:
        settings = await _set_or_applied(call)
        if policy is RETENTION and "retention_bytes" in settings:
            settings = {**await _applied(call), **settings}  # written back, 0 minutes would delete
        found = policy.of(settings)
        return policy.unset if found is None else found

    async def set_policy(call: Call) -> None:
        if policy is OFFLOAD_POLICIES:
            check_store(call, call.body)
        await _change(call, policy.write(call.body))

    async def remove_policy(call: Call) -> None:
        await _change(call, dict.fromkeys(policy.settings))

    path = f"{LEVELS[level]}/{name}"
    yield Route(
        "GET",
        path,
        "policies.get",
        f"Get {name} of a {level}",
        get,
        response=policy.body | None,
        query=Applied,
    )
    yield Route(
        policy.method,
        path,
        "policies.set",
        f"Set {name} of a {level}",
        set_policy,
        body=policy.body,
        bad_value=policy.bad_value,
    )
    yield Route("DELETE", path, "policies.set", f"Remove {name} from a {level}", remove_policy)


async def _get_quotas(call: Call) -> dict[QuotaType, BacklogQuota]:
    return quotas_of(await _set_or_applied(call))


async def _set_quota(call: Call) -> None:
    await _change_quota(
        call, quota_changes(call.query.backlog_quota_type, call.body, await _own_policies(call))
    )


async def _remove_quota(call: Call) -> None:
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


async def _set_ttl_of_topic(call: Call) -> None:
    await _change(call, TTL.write(call.query.message_ttl))


async def _get(call: Call) -> PolicyValues:
    return await _own_policies(call)


async def _set(call: Call) -> None:
    await _change(call, call.body)


async def _effective(call: Call) -> list[Effective]:
    check_own_name(call)
    topic = TopicName.parse(call.topic) if "topic" in call.path else None
    namespace = (call.path["tenant"], call.path["namespace"]) if "namespace" in call.path else None
    return [
        Effective(name=one.name, value=one.value, source=one.source, meaning=one.meaning)
        for one in await call.administration.policies.effective(namespace=namespace, topic=topic)
    ]


def _quota_routes(level: str) -> Iterator[Route]:
    base = LEVELS[level]
    yield Route(
        "GET",
        f"{base}/backlogQuotaMap",
        "policies.get",
        f"Get the backlog quotas of a {level}",
        _get_quotas,
        response=dict[QuotaType, BacklogQuota],
        query=Applied,
    )
    yield Route(
        "POST",
        f"{base}/backlogQuota",
        "policies.set",
        f"Set a backlog quota of a {level}",
        _set_quota,
        body=BacklogQuota,
        query=Quota,
    )
    yield Route(
        "DELETE",
        f"{base}/backlogQuota",
        "policies.set",
        f"Remove a backlog quota from a {level}",
        _remove_quota,
        query=Quota,
    )


def _anti_affinity_routes() -> Iterator[Route]:
    async def get(call: Call) -> object:
        return (await _own_policies(call)).get("anti_affinity_group", "")

    async def change(call: Call) -> None:
        await _change(call, {"anti_affinity_group": call.body or None})

    path, what = f"{LEVELS['namespace']}/antiAffinity", "anti-affinity group of a namespace"
    yield Route("GET", path, "policies.get", f"Get the {what}", get, response=str, media=TEXT)
    yield Route("POST", path, "policies.set", f"Set the {what}", change, body=str)
    yield Route("DELETE", path, "policies.set", f"Remove the {what}", change)


def _own_routes(what: str, base: str) -> Iterator[Route]:
    """Yield the routes that read and change all policies by Magnetar's own names."""
    yield Route(
        "GET",
        f"{base}/policies",
        "policies.get",
        f"Get the policies set for {what}, by Magnetar's names",
        _get,
        response=Policies,
    )
    yield Route(
        "POST",
        f"{base}/policies",
        "policies.set",
        f"Change policies of {what}, by Magnetar's names; null removes a policy",
        _set,
        body=PolicyChanges,
    )
    yield Route(
        "GET",
        f"{base}/effectivePolicies",
        "policies.get",
        f"Get the effective policies of {what}, with their sources",
        _effective,
        response=list[Effective],
    )


def _routes() -> Iterator[Route]:
    for level in LEVELS:
        for policy in PULSAR_POLICIES:
            name = policy.topic_path if level == "topic" else policy.path
            for route in _routes_of(policy, name, level) if name is not None else ():
                if level == "topic" and policy is TTL and route.method == "POST":
                    route = replace(route, body=None, query=Ttl, handler=_set_ttl_of_topic)
                if level != "topic" and policy is COMPACTION_THRESHOLD and route.method == "POST":
                    route = replace(route, method="PUT")
                if level != "topic" and policy is OFFLOAD_POLICIES and route.method == "DELETE":
                    route = replace(route, path=f"{LEVELS[level]}/removeOffloadPolicies")
                yield route
        yield from _quota_routes(level)
        yield from _own_routes(f"a {level}", LEVELS[level])
    yield from _anti_affinity_routes()
    yield from _own_routes("the cluster", CLUSTER)


ROUTES: Final = tuple(_routes())
