import pytest

from broker.settings import GroupLimits, MetricLimits
from magnetar import Client
from tests.broker.access.conftest import made
from tests.broker.protocols.kafka.raw import connected

__all__ = ["made"]

KAFKA = {"kafka_port": 0, "groups": GroupLimits(initial_rebalance_delay_s=0)}


@pytest.fixture(autouse=True)
def quick_mirror(monkeypatch):
    monkeypatch.setattr("broker.features.groups.offset_mirror.INTERVAL_S", 0.01)


@pytest.fixture
async def node(made):
    async with made.broker("b1", metrics=MetricLimits(topics=100), **KAFKA) as running:
        yield running


@pytest.fixture
async def raw(node):
    """A connection to a broker that has the topic `t` with one partition."""
    async with connected(node.kafka_address) as client:
        assert not (await client.create("t")).error
        yield client


@pytest.fixture
async def sdk(node):
    async with Client(f"magnetar://{node.address}") as client:
        yield client


@pytest.fixture
def loaded(node):
    """Returns a loaded topic, by default the partition of `t`."""
    return lambda name="t-partition-0": node.broker.registry.get(
        f"persistent://public/default/{name}"
    )
