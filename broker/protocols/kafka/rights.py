"""Checks rights on Kafka's cluster, which is the namespace, and reports authorized operations."""

from collections.abc import Iterable
from typing import Final

from broker.access.rules import CONSUME, LOOKUP, PRODUCE, Resource
from broker.api.requests import SYSTEM
from broker.protocols.kafka.client import KafkaClient, is_visible
from magnetar.topic import TopicName
from tenants import acl_index as acl

_FIRST_CODE: Final = 2
"""Kafka's code for the first of `acl.OPERATIONS`."""
_ON_TOPIC: Final = {
    acl.READ: CONSUME,
    acl.WRITE: PRODUCE,
    acl.CREATE: "topics.create",
    acl.DELETE: "topics.delete",
    acl.ALTER: "topics.grow",
    acl.DESCRIBE: LOOKUP,
    acl.DESCRIBE_CONFIGS: "topics.get",
    acl.ALTER_CONFIGS: "policies.set",
}
"""For each ACL operation, the operation whose grant allows it too."""
_ON_GROUP: Final = {
    **dict.fromkeys((acl.READ, acl.DELETE, acl.DESCRIBE, acl.DESCRIBE_CONFIGS), CONSUME),
    acl.ALTER_CONFIGS: "policies.set",
}
_ON_CLUSTER: Final = {
    acl.CREATE: "topics.create",
    acl.DESCRIBE: LOOKUP,
    acl.DESCRIBE_CONFIGS: "policies.get",
    acl.IDEMPOTENT_WRITE: PRODUCE,
    **dict.fromkeys((acl.ALTER, acl.ALTER_CONFIGS, acl.CLUSTER_ACTION), "policies.set"),
}


async def authorized_operations(client: KafkaClient, resource: Resource) -> int:
    """Return the bit set of what the client may do with a topic, a group or Kafka's cluster."""
    operations = _ON_GROUP if resource.group is not None else _ON_TOPIC
    bits = 0
    for name, operation in (_ON_CLUSTER if resource.is_kafka_cluster else operations).items():
        if await client.broker.access.allows(client.principal, operation, resource.requiring(name)):
            bits |= 1 << _FIRST_CODE + acl.OPERATIONS.index(name)
    return bits


async def cluster_operations(client: KafkaClient) -> int:
    """Like `authorized_operations`, but return none to a client that may not describe it."""
    if not await client.broker.access.allows(client.principal, *on_cluster(client, acl.DESCRIBE)):
        return 0
    return await authorized_operations(client, client.namespace.as_kafka_cluster())


def on_cluster(client: KafkaClient, acl_operation: str) -> tuple[str, Resource]:
    """Return the operation and the resource to authorize for an ACL operation on the cluster."""
    return _ON_CLUSTER[acl_operation], as_cluster(client, acl_operation)


def as_cluster(client: KafkaClient, acl_operation: str) -> Resource:
    return client.namespace.as_kafka_cluster().requiring(acl_operation)


async def topics_of_cluster(
    client: KafkaClient, acl_operation: str, names: Iterable[str] | None = None
) -> list[TopicName]:
    """Authorize an operation on the cluster, and return its topics, or those with these names.

    Topics that an ACL hides from the client are left out.
    """
    await client.broker.permit(client.principal, *on_cluster(client, acl_operation))
    is_shown = await client.broker.access.topic_filter(client.principal, client.namespace)
    wanted = None if names is None else {*names}
    return [
        one
        for one in await client.requests.list_topics(SYSTEM, client.namespace)
        if is_visible(one)
        and (wanted is None or one.local in wanted)
        and (is_shown is None or is_shown(one.full))
    ]
