"""Two brokers. The first owns the topic `t`, and most tests use the second."""

from dataclasses import replace

import pytest

from broker.settings import RocketMqLimits
from magnetar import Client
from tests.broker.protocols.rocketmq.raw import connected
from tests.support.cluster import InProcessCluster

QUICK = RocketMqLimits(max_attempts=3, check_after_s=0, check_interval_s=0.02)
TOPIC = "persistent://public/default/t"


def limits(**changes):
    return pytest.mark.parametrize("settings", [replace(QUICK, **changes)], ids=[""])


@pytest.fixture
def settings():
    return QUICK


@pytest.fixture
async def made():
    async with InProcessCluster() as one:
        yield one


@pytest.fixture
async def nodes(made, settings):
    async with made.broker("b1", rocketmq_port=0, rocketmq=settings) as first:
        async with connected(first.rocketmq_address) as raw:
            await raw.receive("t", "other")
        async with made.broker("b2", rocketmq_port=0, rocketmq=settings) as second:
            yield first, second


@pytest.fixture
async def raw(nodes):
    async with connected(nodes[1].rocketmq_address) as one:
        yield one


@pytest.fixture
async def at_owner(nodes):
    async with connected(nodes[0].rocketmq_address) as one:
        yield one


@pytest.fixture
async def sdk(nodes):
    async with Client(f"magnetar://{nodes[1].address}") as one:
        yield one


async def kill(node) -> None:
    """Stop a broker without closing its topics, and end its session."""
    await node.abort()
    await node._store.close()
    node.stop = node.abort
