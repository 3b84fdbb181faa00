"""Deletes a namespace together with its internal topics."""

from contextlib import suppress

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.api.internal_topics import TOPOLOGY_TOPIC, TRANSACTION_TOPICS
from broker.features.queues.requests import queue_resource
from broker.features.queues.routing.names import queue_topic
from broker.features.queues.routing.values import SUBSCRIPTION, Queue
from broker.service.administration.operation import changes, require
from broker.service.administration.topics.routed import Topics
from broker.service.broker import Broker
from broker.topic.retention.holds import TRANSACTION
from magnetar.errors import ResourceInUse, TopicNotFound
from magnetar.topic import TopicName
from tenants.administration import TenantAdministration


class NamespaceDeletion:
    def __init__(self, broker: Broker, tenants: TenantAdministration, topics: Topics) -> None:
        self._broker = broker
        self._tenants = tenants
        self._topics = topics

    @changes("namespaces.delete", on=Resource)
    async def delete(self, tenant: str, namespace: str, *, with_queues: bool = False) -> None:
        """Delete a namespace that has no topics of users, except for queues if `with_queues`.

        Raises the errors of `TenantAdministration.delete_namespace`, and ResourceInUse while the
        namespace coordinates an unfinished transaction. If that cannot be found out, it raises the
        error of the coordinator's load.
        """
        await self._tenants.get_namespace(tenant, namespace)
        topics = await self._broker.catalog.partitions_by_topic(tenant, namespace)
        internal = await self._broker.internal_topics.among(topics)
        full = f"{tenant}/{namespace}"
        await self._broker.exchanges.check_policies_deletable(require_principal(), full)
        queues = await self._deletable_queues(full) if with_queues else {}
        await self._tenants.check_deletable(tenant, namespace, {*internal, *queues})
        names = sorted(map(TopicName.parse, internal), key=_order)
        for name in names:  # first, so that a refusal deletes nothing
            if name.local in TRANSACTION_TOPICS:
                await self._refuse_unfinished(name)
            await require(Topics.delete, Resource.of(name))
        for topic, queue in queues.items():
            await self._broker.exchanges.delete_queue(
                require_principal(), full, queue.name, queue.holder
            )
            if not queue.incarnation:
                with suppress(TopicNotFound):  # it remains if it is older than its queue
                    await self._topics.delete(topic, force=True)
        for name in names:
            with suppress(TopicNotFound):
                await self._delete_topic(name)
        await self._tenants.delete_namespace(tenant, namespace)

    async def _deletable_queues(self, namespace: str) -> dict[str, Queue]:
        """Return the queues by topic. Raises ResourceInUse if one has another subscription."""
        principal = require_principal()
        topology = await self._broker.exchanges.topology(principal, namespace)
        queues = {
            queue_topic(namespace, one).full: one
            for one in topology.queues.values()
            if not one.holds_delayed
        }
        for topic, queue in queues.items():
            resource = queue_resource(namespace, queue.name)
            await self._broker.access.check(principal, "queues.delete", resource)
            if queue.incarnation:
                continue
            await require(Topics.delete, Resource.named(topic=topic))
            with suppress(TopicNotFound):
                found = (await self._topics.stats(topic)).subscriptions
                if others := {one.name for one in found} - {SUBSCRIPTION}:
                    raise ResourceInUse(
                        f"cannot delete namespace {namespace}: {topic} has the subscription"
                        f" {min(others)!r} beside its queue; delete that first"
                    )
        return queues

    async def _refuse_unfinished(self, coordinator: TopicName) -> None:
        with suppress(TopicNotFound):
            stats = await self._topics.stats(coordinator.full)
            if any(one.kind == TRANSACTION.code for one in stats.holds):
                raise ResourceInUse(
                    f"cannot delete namespace {coordinator.tenant}/{coordinator.namespace}: it"
                    " coordinates unfinished transactions; commit or abort them, or wait for their"
                    " timeout"
                )

    async def _delete_topic(self, name: TopicName) -> None:
        if name.local in TRANSACTION_TOPICS:
            # Force would also delete one that cannot be loaded now, with its open transactions.
            with suppress(ResourceInUse):
                return await self._topics.delete(name.full, allow_internal=True)
        await self._topics.delete(name.full, force=True, allow_internal=True)


def _order(name: TopicName) -> tuple[bool, bool]:
    """First the topics that may refuse, and last the one that says which others are internal."""
    return name.local not in TRANSACTION_TOPICS, name.local == TOPOLOGY_TOPIC
