"""Says whether a user may do something, from the decisions that real requests get."""

from collections.abc import Sequence
from dataclasses import replace

from broker.access.acl_rules import Required, is_allowed
from broker.access.decision import AllowedBy, Decision
from broker.access.rules import CONSUME, PRODUCE, Resource
from broker.api.requests import NotPermitted, Principal
from broker.service.administration.clients.questions import checks_of, in_words
from broker.service.administration.clients.roles import Roles, holders_of
from broker.service.broker import Broker
from magnetar.abridge import quoted
from magnetar.admin.access_values import (
    MQTT_ACTIONS,
    AccessCheck,
    AccessExplanation,
    AccessQuestion,
)
from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.role_values import HeldPermission
from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument, InvalidTopicName, Unauthorized
from magnetar.mqtt_filters import DEFAULT_TOPIC, is_filter, is_topic
from magnetar.topic import TopicName
from metadata.tenants import Grant
from tenants.acl_index import AclIndex
from tenants.roles import tenant_role


async def explain(
    broker: Broker,
    roles: Roles,
    tenant: str,
    user: str,
    question: AccessQuestion,
    groups: Sequence[str] = (),
    host: str = "",
) -> AccessExplanation:
    """Answer a question. `tenant` is what was authorized, and must be that of the question."""
    question = question.resolved()
    if question.tenant != tenant:
        raise InvalidArgument(
            f"the question is about the tenant {quoted(question.tenant)}, not {quoted(tenant)}; ask"
            " it there"
        )
    principal, _ = await roles.principal_of(tenant, user)
    added = (tenant_role(principal.tenant, one) if principal.tenant else one for one in groups)
    principal = replace(principal, peer=host, groups=(*principal.groups, *added))
    mode = broker.access.mode.value
    if not broker.access.on:
        check = AccessCheck(in_words(question), True, "access control is off")
        return AccessExplanation(principal.role, True, mode, (check,))
    held = holders_of(principal, await roles.permissions(tenant, question.namespace))
    checks = tuple(
        _check(request, decision, principal, question.namespace, held)
        for request, decision in await decide_question(broker, principal, question)
    )
    return AccessExplanation(principal.role, all(one.allowed for one in checks), mode, checks)


async def decide_question(
    broker: Broker, principal: Principal, question: AccessQuestion
) -> list[tuple[str, Decision]]:
    """Return the checks of a resolved question in words, each with its decision."""
    found: list[tuple[str, Decision]] = []
    used: Resource | None = None
    if question.action in MQTT_ACTIONS:
        place, name = question.namespace, question.name
        operation = PRODUCE if question.action == "publish-mqtt" else CONSUME
        if not (is_topic if operation == PRODUCE else is_filter)(name):
            raise InvalidArgument(
                f"invalid MQTT topic {quoted(name)}; use + and # only to subscribe, as whole levels"
            )
        topic = TopicName.parse(place if place.count("/") == 2 else f"{place}/{DEFAULT_TOPIC}")
        decision = await broker.mqtt.decide(principal, operation, topic, name, question.client_id)
        found.append((in_words(question), decision))
        used = None if isinstance(decision, Grant | Unauthorized) else Resource.of(topic)
    else:
        for request, operation, resource in checks_of(question):
            found.append((request, await _decide(broker, principal, operation, resource)))
        if question.action in ("publish", "consume"):
            used = Resource.named(topic=question.name)
    if used is not None and not isinstance(found[0][1], Unauthorized):
        refusal, topic = (
            await broker.access.creation_refusal(principal, used),
            TopicName.parse(used.topic),
        )
        if refusal and topic.persistent and await broker.catalog.would_create(topic):
            found.append(("create the topic, which does not exist yet", refusal))
    return found


async def _decide(
    broker: Broker, principal: Principal, operation: str, resource: Resource
) -> Decision:
    decision = await broker.access.decide(principal, operation, resource)
    if isinstance(decision, Unauthorized) or resource.routing_name:
        return decision
    try:
        await broker.internal_topics.check(operation, resource)
        if operation == PRODUCE and resource.topic:
            await broker.internal_topics.refuse("publish to", TopicName.parse(resource.topic))
    except InvalidTopicName as error:
        return NotPermitted(str(error))
    return decision


def _check(
    request: str,
    decision: Decision,
    principal: Principal,
    place: str,
    held: Sequence[HeldPermission],
) -> AccessCheck:
    if isinstance(decision, NotPermitted):
        return AccessCheck(request, False, decision.problem or str(decision), decision.commands)
    if isinstance(decision, Unauthorized):
        return AccessCheck(request, False, str(decision))
    return AccessCheck(request, True, _reason(decision, principal, place, held))


def _reason(
    basis: AllowedBy | Grant | PatternPermission | list[Required],
    principal: Principal,
    place: str,
    held: Sequence[HeldPermission],
) -> str:
    if basis is AllowedBy.ADMINISTRATOR:
        holder = next((one.holder for one in held if "/" not in one.place), principal.role)
        return f"{quoted(holder)} administers the tenant"
    if isinstance(basis, AllowedBy):
        return str(basis.value)
    if isinstance(basis, list):
        return ", and ".join(_allowing_acl(held, one, principal) for one in basis)
    if isinstance(basis, PatternPermission):
        return f"{quoted(basis.role)} has {HeldPermission(place, basis.role, patterns=basis)}"
    grant = Permission(basis.role, basis.actions, basis.topic, basis.subscription_prefix)
    return f"{quoted(basis.role)} has {HeldPermission(place, basis.role, grant=grant)}"


def _allowing_acl(held: Sequence[HeldPermission], required: Required, principal: Principal) -> str:
    for one in held:
        if one.acl and is_allowed(AclIndex([one.acl]).of([one.holder], principal.host), required):
            return f"for {quoted(one.holder)}, {one}"
    return f"an ACL allows {required.operation}"  # it was deleted meanwhile
