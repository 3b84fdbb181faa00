"""MQTT sessions on a topic with a maximum compaction lag."""

from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.offline_sessions import offline
from tests.broker.protocols.mqtt.raw import PERSISTENT
from tests.support.waiting import eventually


async def test_an_offline_session_does_not_get_an_erased_value_that_others_got(cluster):
    await offline(cluster, "late", "#")
    online, admin = await cluster.client(), (await cluster.sdk()).admin
    await online.subscribe("#")
    await online.publish("ann", b"secret", b"new")
    await online.publish("bob", b"1")
    await online.receive(3)
    await admin.policies.set({"compaction_max_lag_ms": 3_600_000}, topic=TOPIC)
    await eventually(lambda: cluster.topic.policies.compaction_max_lag_ms)
    await admin.topics.compact(TOPIC)
    await eventually(lambda: not cluster.topic.compactor.is_running)

    late = await cluster.client("late", **PERSISTENT)

    assert await late.payloads(2) == [b"new", b"1"]
