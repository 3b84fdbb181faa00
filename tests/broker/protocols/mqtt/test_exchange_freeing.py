"""A topic that is joined to `amq.topic` is freed while the cycle collector is off."""

import pytest

from broker.features.mqtt_exchange.forwarder import Forwarder
from serverlib.runtime.cycles import breaking_cycles
from tests.broker.freeing import TOPICS, assert_freed, no_collector, watch
from tests.broker.protocols.amqp.brokers import short_leases
from tests.broker.protocols.mqtt.joined import worker

__all__ = ["no_collector", "short_leases", "worker"]


@pytest.fixture(autouse=True)
async def breaker():
    with breaking_cycles():
        yield


@pytest.mark.extended
async def test_a_joined_topic_is_freed(empty_cluster, worker):
    await (await empty_cluster.client()).publish("a/b", b"x", qos=1)
    assert watch(Forwarder)
    watched = watch(*TOPICS, Forwarder)

    await empty_cluster.nodes[0].broker.registry.unload_all()

    await assert_freed(watched)
