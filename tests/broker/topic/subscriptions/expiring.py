"""A time to live, and the maintenance that applies it."""

from tenants.policies import TopicPolicies
from tests.broker.world import Node

MINUTE = TopicPolicies(message_ttl_ms=60_000)


async def maintained(node: Node) -> None:
    """Long enough for a backlog that does not move to be looked at."""
    topic = await node.topic()
    for _ in range(2):
        await topic.maintain()
    for one in topic.state.subscriptions.values():
        await one.flushed()
