"""Steps of redelivery tests: publish, let time pass, change the owner."""

from broker.api.requests import SubscriptionKind
from broker.topic.subscriptions.subscription import Subscription
from tests.broker.world import Node, Publisher, World, settle
from tests.support.waiting import eventually

HOUR_MS = 3_600_000
KINDS = [
    SubscriptionKind.EXCLUSIVE,
    SubscriptionKind.SHARED,
    SubscriptionKind.KEY_SHARED,
    SubscriptionKind.FAILOVER,
]


async def next_owner(made: World, node: Node, *, compacted: bool = False) -> Node:
    """Kill the broker and return a new one. With `compacted`, its state is only a snapshot."""
    await (await subscription_of(node)).flushed()
    if compacted:
        await (await node.topic()).state.compact()
    await made.kill(node)
    return await made.broker(f"b{len(made.nodes) + 2}")


async def subscription_of(node: Node) -> Subscription:
    return (await node.topic()).state.subscriptions["s"]


async def publish(publisher: Publisher, **keys: str) -> None:
    """Publish one batch, with a message for each `payload=key` argument."""
    expected = len(publisher.receipts) + 1
    publisher.session.publish(
        publisher.batch(*(name.encode() for name in keys), partition_keys=list(keys.values()))
    )
    await eventually(lambda: len(publisher.receipts) >= expected)


async def later(node: Node, seconds: float) -> None:
    """Advance the monotonic clock, and let dispatch run."""
    node.clock.ahead_s += seconds
    (await node.topic()).wake_dispatch()
    await settle()
