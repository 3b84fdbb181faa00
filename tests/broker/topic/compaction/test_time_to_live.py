"""Compacted messages do not expire for a consumer that reads them."""

from broker.api.requests import InitialPosition
from tests.broker.topic.compaction.compacted import compact, owned, publish, set_policies
from tests.broker.world import Subscriber
from tests.client.resizing.keyed import TOPIC
from tests.support.waiting import eventually


async def test_a_consumer_gets_all_values_although_their_time_has_passed(cluster):
    await (await cluster.client.subscribe(TOPIC, "plain")).close()
    await publish(cluster, "a=1 b=1", "a=2", "c=1")
    await compact(cluster)
    node = next(one for one in cluster.nodes if one.broker.registry.get(TOPIC))
    options = {"initial_position": InitialPosition.EARLIEST, "read_compacted": True}
    subscriber = await Subscriber.open(node, permits=0, topic=TOPIC, **options)
    await set_policies(cluster, message_ttl_ms=1)

    async def has_expired_for_others():
        await cluster.maintain()
        return not owned(cluster).subscription_named("plain").backlog.messages

    await eventually(has_expired_for_others)
    subscriber.session.add_permits(10)

    assert await subscriber.receive(3) == [b"1", b"2", b"1"]
