"""The source and the target of a backup, and what tests compare between them."""

import pytest

from broker.api.requests import InitialPosition
from tests.broker.world import TOPIC, Publisher, Subscriber, world
from tests.support.waiting import eventually

EARLIEST = InitialPosition.EARLIEST


@pytest.fixture
async def made():
    async with world() as one:
        yield one


@pytest.fixture
async def target():
    async with world() as one:
        yield one


def segments(objects):
    return {key for key in objects.objects if key.startswith("backups/") and "/ledgers/" in key}


async def backlog(node, name="s", topic=TOPIC):
    """Return what the subscription gets before a new message."""
    await node.topic(topic)
    subscriber = await Subscriber.open(node, name, topic=topic, initial_position=EARLIEST)
    await (await Publisher.open(node, topic=topic)).publish(b"end")
    await eventually(lambda: b"end" in subscriber.payloads)
    return subscriber.payloads[:-1]
