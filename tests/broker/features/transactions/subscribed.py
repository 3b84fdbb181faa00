"""Subscribers with messages to acknowledge in a transaction."""

from tests.broker.features.transactions.conftest import publish
from tests.broker.world import Subscriber, positions_of


async def received(node, **options):
    subscriber = await Subscriber.open(node, **options)
    await publish(node, b"a", b"b", b"c")
    await subscriber.receive(3)
    return subscriber, positions_of(subscriber.deliveries)


async def backlog(node) -> int:
    return (await node.topic()).subscription_named("s").backlog.messages


async def in_entries(node, *payloads: bytes):
    subscriber = await Subscriber.open(node)
    for one in payloads:
        await publish(node, one)
    await subscriber.receive(len(payloads))
    return subscriber, positions_of(subscriber.deliveries)
