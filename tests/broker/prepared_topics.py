"""Topics prepared for tests of retention and maintenance."""

from contextlib import suppress

from broker.settings import BrokerLimits
from magnetar.errors import AlreadyExists
from metadata.tenants import NamespaceRecord, NamespaceRepository, TenantRecord, TenantRepository
from tenants.policies import TopicPolicies
from tests.broker.world import Node, Publisher, World


async def three_ledgers(made: World, policies: TopicPolicies) -> tuple[Node, Publisher]:
    node = await made.broker(policies=policies)
    publisher = await Publisher.open(node, "p")
    for number in range(3):
        await publisher.publish(b"%d" % number)
        await (await node.topic()).log.managed.roll()
    return node, publisher


FAST = BrokerLimits(
    idle_unload_s=0.0, topic_scan_reads_per_second=1e6, topic_scan_loads_per_second=1e6
)


async def prepared(made: World, policies: TopicPolicies) -> Node:
    """Start a broker, and create the tenant and the namespace of the default topic."""
    node = await made.broker(policies=policies, limits=FAST)
    for work in (
        TenantRepository(node.session).create(TenantRecord("public")),
        NamespaceRepository(node.session).create(NamespaceRecord("public", "default")),
    ):
        with suppress(AlreadyExists):
            await work
    return node
