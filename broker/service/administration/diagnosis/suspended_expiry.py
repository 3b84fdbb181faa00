"""Finds where the policy `expiry_suspended` is set, for a diagnosis."""

from contextlib import suppress

from broker.access.context import require_principal
from broker.access.rules import STATS, Resource
from broker.service.broker import Broker
from broker.service.doctor.backup_rules import expiry_suspended
from magnetar.admin.inspection_values import Finding
from magnetar.errors import NotFound, ResourceNotFound
from magnetar.topic import TopicName
from tenants.policies import EXPIRY_SUSPENDED


async def of_cluster(broker: Broker) -> Finding | None:
    return expiry_suspended() if (await broker.resolver.of_cluster()).expiry_suspended else None


async def of_namespace(broker: Broker, tenant: str, namespace: str) -> Finding | None:
    """Return a finding unless that of the cluster covers it."""
    with suppress(NotFound, ResourceNotFound):
        if (
            (await broker.resolver.stored_for_namespace(tenant, namespace)).get(EXPIRY_SUSPENDED)
            and await of_cluster(broker) is None
            and await broker.access.allows(require_principal(), STATS, Resource(tenant, namespace))
        ):
            return expiry_suspended(namespace=f"{tenant}/{namespace}")
    return None


async def of_topic(broker: Broker, name: TopicName, *, inherited: bool = False) -> Finding | None:
    """Return a finding if the topic sets the policy, or with `inherited`, if it applies there."""
    with suppress(NotFound, ResourceNotFound):
        policies = await broker.resolver.resolve(name)
        if not policies.expiry_suspended:
            return None
        if EXPIRY_SUSPENDED in policies.set_for_topic:
            is_shown = await broker.access.allows(require_principal(), STATS, Resource.of(name))
            return expiry_suspended(topic=name.full) if is_shown else None
        if inherited:
            namespace = f"{name.tenant}/{name.namespace}"
            return await of_cluster(broker) or expiry_suspended(namespace=namespace)
    return None
