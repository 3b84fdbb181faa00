"""Runs a compacted topic's maintenance, and reads its backlog."""

from tests.client.resizing.keyed import TOPIC
from tests.support.waiting import eventually


async def settle(cluster) -> None:
    """Run maintenance until the work that it starts is done."""

    async def is_idle():
        loaded = (one for node in cluster.nodes for one in node.broker.registry.all())
        return not any(one.compactor.is_running for one in loaded)

    for _ in range(3):
        await cluster.maintain()
        await eventually(is_idle)


async def backlog(cluster) -> int:
    return (await cluster.client.admin.subscriptions.stats(TOPIC, "s")).backlog_messages
