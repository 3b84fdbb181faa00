"""The ACLs that each operation requires, and the messages of their refusals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from shlex import quote
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.api.internal_topics import TEMPORARY_PREFIX
from broker.api.requests import NotPermitted
from magnetar.mqtt_filters import split_grant_topic
from tenants.acl_index import (
    ALTER,
    ALTER_CONFIGS,
    ANY,
    CLUSTER,
    CLUSTER_NAME,
    CREATE,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
    CallerAcls,
)
from tenants.queue_names import EXCHANGE_PREFIX, unescaped


class AclRule(NamedTuple):
    """The ACL operations that an operation requires on its topic and on its subscription."""

    topic: str
    group: str = ""
    only_denies: bool = False
    """Whether no ACL allows the operation, because it can do more than Kafka's counterpart."""


def _each(rule: AclRule | None, operations: str) -> dict[str, AclRule | None]:
    return dict.fromkeys(operations.split(), rule)


ACL_RULES: Final[Mapping[str, AclRule | None]] = {
    **_each(
        AclRule(DESCRIBE),
        "topics.lookup topics.watch topics.list topics.get topics.stats messages.first_ids"
        " messages.last_ids schemas.get schemas.check schedule.count exchanges.list exchanges.get"
        " queues.get",
    ),
    **_each(AclRule(WRITE), "topics.produce schemas.register schedule.cancel schedule.move"),
    **_each(
        AclRule(READ),
        "messages.get messages.search messages.trace schedule.list exchanges.bind queues.purge",
    ),
    **_each(
        AclRule(READ, READ),
        "topics.consume topics.redrive subscriptions.create subscriptions.seek subscriptions.skip"
        " subscriptions.replicate subscriptions.clear_backlog subscriptions.expire"
        " subscriptions.peek",
    ),
    **_each(AclRule(DESCRIBE, DESCRIBE), "subscriptions.list subscriptions.stats"),
    "groups.get": AclRule(DESCRIBE),
    "groups.reset": AclRule(READ),
    "groups.delete": AclRule(DELETE),
    "subscriptions.delete": AclRule(READ, DELETE),
    **_each(AclRule(CREATE), "topics.create exchanges.declare queues.declare"),
    **_each(AclRule(DELETE), "topics.delete topics.truncate exchanges.delete queues.delete"),
    "topics.grow": AclRule(ALTER),
    **_each(
        AclRule(ALTER, only_denies=True),
        "topics.resize topics.compact topics.offload topics.terminate topics.unload"
        " schemas.configure schemas.upload schemas.delete",
    ),
    "devices.get": AclRule(DESCRIBE, only_denies=True),
    "devices.close": AclRule(ALTER, only_denies=True),
    "namespaces.delete": AclRule(DELETE, only_denies=True),
    "policies.get": AclRule(DESCRIBE_CONFIGS),
    "policies.set": AclRule(ALTER_CONFIGS, only_denies=True),
    **_each(
        None,
        "connections.list connections.close access.refusals"
        " transactions.abort"
        " tenants.get namespaces.list namespaces.get namespaces.create namespaces.update"
        " permissions.list permissions.set acls.list acls.set users.list users.set",
    ),
}
"""Each operation that a tenant can permit. ACLs neither allow nor deny one that maps to None."""

_FILTERED: Final = frozenset({"topics.list", "topics.watch"})
"""The operations on a namespace that leave denied topics out of their results."""
_NAMESPACE_ITSELF: Final = frozenset({"policies.get", "policies.set"})
"""The operations that, without a topic, concern the namespace itself and not all its topics."""


class Required(NamedTuple):
    """An ACL operation on one resource, or on all of its type if `name` is None."""

    resource_type: str
    operation: str
    name: str | None


def _required(operation: str, resource: Resource) -> Iterator[Required]:
    rule = ACL_RULES.get(operation)
    if rule is None:
        return
    wanted = resource.acl_operation or rule.topic
    if resource.is_kafka_cluster:
        yield Required(CLUSTER, wanted, CLUSTER_NAME)
    elif resource.group is not None:
        yield Required(GROUP, wanted, resource.group)
    elif resource.transactional_id is not None:
        yield Required(TRANSACTIONAL_ID, wanted, resource.transactional_id)
    elif resource.topic or operation not in _NAMESPACE_ITSELF:
        yield Required(TOPIC, wanted, resource.topic.rpartition("/")[2] or None)
        is_reader = operation == "topics.consume" and not resource.subscription
        if rule.group and not is_reader and not resource.is_fixed_subscription:
            yield Required(GROUP, rule.group, resource.subscription or None)


def denied(acls: CallerAcls, operation: str, resource: Resource) -> Required | None:
    """Return the requirement of an operation that an ACL denies, or None."""
    if operation in _FILTERED and not resource.topic:
        return None
    for one in _required(operation, resource):
        is_topic = one.resource_type == TOPIC and one.name
        if denies_topic(acls, one.operation, resource.topic) if is_topic else acls.deny(*one):
            return one
    return None


def denies_topic(acls: CallerAcls, operation: str, topic: str) -> bool:
    """Return whether an ACL denies the operation on a topic, which is given by its full name.

    A denial also covers the topic's MQTT filters, and the topic that keeps a queue in memory. It
    may have the name that the clients of a queue use.
    """
    local = topic.rpartition("/")[2]
    names = {local, split_grant_topic(topic)[0].rpartition("/")[2]}
    if local.startswith(TEMPORARY_PREFIX):
        names.add(local.removeprefix(TEMPORARY_PREFIX).split("-", 2)[-1])
    elif local.startswith(EXCHANGE_PREFIX):
        names.add(EXCHANGE_PREFIX + unescaped(local.removeprefix(EXCHANGE_PREFIX)))
    if "%" in local:
        names |= {unescaped(name) for name in names}
    return any(acls.deny(TOPIC, operation, one) for one in names)


def allowable(operation: str, resource: Resource) -> list[Required]:
    """Return the ACLs that together allow an operation. The list is empty if none can."""
    rule = ACL_RULES.get(operation)
    if rule is None or (rule.only_denies and not resource.acl_operation):
        return []
    return [*_required(operation, resource)]


def is_allowed(acls: CallerAcls, required: Required) -> bool:
    """Return whether an ACL allows this. As in Kafka, Create on the cluster covers every topic."""
    if acls.allow(*required):
        return True
    on_cluster = CLUSTER, CREATE, CLUSTER_NAME
    return (
        required[:2] == (TOPIC, CREATE) and acls.allow(*on_cluster) and not acls.deny(*on_cluster)
    )


def denial(role: str, required: Required, resource: Resource) -> NotPermitted:
    """Describe a denial, and the command that finds its ACL."""
    kind, namespace = required.resource_type, f"{resource.tenant}/{resource.namespace}"
    what = kind.replace("_", " ")
    target = f"a {what} that this request can reach"
    if required.name is not None:
        target = f"the {what} {required.name[:300]!r}"
    command = f"magnetar admin acls list {quote(namespace)} --permission deny"
    return NotPermitted.with_remedy(
        f"an ACL denies role {role!r} the operation {required.operation} on {target}",
        f"an administrator of the tenant can delete it, and find it with: {command}",
        command,
    )


def allowing_command(name: str, required: Required, resource: Resource) -> str:
    """Return the command that creates the ACL for a role, whose name in the tenant is `name`."""
    target = ANY if required.name is None else required.name[:300]
    return (
        f"magnetar admin acls create {quote(f'{resource.tenant}/{resource.namespace}')}"
        f" {quote(f'User:{name}')} {required.operation} {required.resource_type} {quote(target)}"
    )
