"""A table view has the latest value of each key."""

import pytest

import magnetar.sync
from magnetar import TOMBSTONE
from magnetar.errors import InvalidPayload, TopicNotFound
from magnetar.schema import JsonSchema
from tests.broker.topic.compaction.compacted import compact, publish
from tests.client.conftest import url  # noqa: F401
from tests.client.resizing.keyed import TOPIC
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("partitions", [0, 2])
async def test_a_view_starts_complete_and_follows_changes(cluster, partitions):
    await cluster.create(partitions)
    await publish(cluster, "a=1 b=1 x a=2")
    await compact(cluster, trim=True)
    await publish(cluster, "c=3")
    view, changes = await cluster.client.create_table_view(TOPIC, schema=JsonSchema()), []
    assert dict(view) == {"a": 2, "b": 1, "c": 3}
    view.listen(lambda _key, _value: 1 / 0)
    view.listen(lambda key, value: changes.append((key, value)))

    await cluster.topics.unload(TOPIC)
    await publish(cluster, "b= c={ d=")
    await view.refresh()

    assert sorted(changes[:3]) == [("a", 2), ("b", 1), ("c", 3)] and changes[3:] == [("b", None)]
    assert sorted(view) == ["a", "c"]
    with pytest.raises(InvalidPayload, match="key 'c'"):
        view["c"]
    await view.close()
    assert view.closed and view["a"] == 2


async def test_a_view_of_a_deleted_topic_raises_instead_of_giving_old_values(cluster):
    await publish(cluster, "a=1")
    view = await cluster.client.create_table_view(TOPIC)

    await cluster.topics.delete(TOPIC, force=True)

    async def has_stopped():
        try:
            return not view["a"]
        except TopicNotFound:
            return True

    await eventually(has_stopped)


def test_the_blocking_sdk_compacts_and_views(url):  # noqa: F811
    with magnetar.sync.Client(url) as client, client.create_producer("t") as producer:
        producer.send(b"1", partition_key="a")
        producer.send(b"1", partition_key="b")
        client.admin.topics.compact("t")
        with client.create_table_view("t") as view:
            changes = []
            view.listen(lambda key, value: changes.append((key, value)))
            producer.send_async(TOMBSTONE, partition_key="a")
            producer.flush()
            view.refresh()

            assert dict(view.items()) == {"b": b"1"}
            assert changes == [("a", b"1"), ("b", b"1"), ("a", None)]
