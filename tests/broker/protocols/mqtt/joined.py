"""A namespace whose MQTT topic is joined to an AMQP exchange."""

import pytest

from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.support.waiting import eventually

NAMESPACE, X = "public/default", {"exchange": "amq.topic"}
POLICY = "mqtt_joins_amq_topic"


async def join(cluster, is_on=True) -> None:
    await (await cluster.sdk()).admin.policies.set({POLICY: is_on}, namespace=NAMESPACE)
    router = cluster.nodes[-1].broker.exchanges.router

    async def is_known() -> bool:
        topic = next(filter(None, (x.broker.registry.get(TOPIC) for x in cluster.nodes)), None)
        is_followed = topic is None or topic.policies.mqtt_joins_amq_topic == is_on
        return is_followed and (await router.topology(NAMESPACE)).joins_mqtt == is_on

    await eventually(is_known)


@pytest.fixture
async def worker(empty_cluster, monkeypatch):
    """An AMQP client of a joined namespace, whose queue `all` is bound with `#`."""
    monkeypatch.setattr("broker.features.queues.backlogs.RETRY_S", 0.01)
    node = await empty_cluster.add(amqp_port=0)
    async with amqp.connected(node.amqp_address) as raw:
        await raw.declare("all")
        await raw.bind("all", "amq.topic", "#")
        await join(empty_cluster)
        yield raw
