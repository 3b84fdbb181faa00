"""The history of topics, queues and groups."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer

from broker.protocols.rpc.administration.inspection_calls import RemoteInspection
from broker.service.administration.cluster.view import ClusterView
from broker.service.monitoring import topic_history
from broker.service.monitoring.topic_history import (
    WHOLE_TOPIC,
    OwnerHistory,
    Point,
    Series,
    SeriesKey,
    points_in,
)
from broker.service.monitoring.topic_samples import sum_of_owners
from magnetar.errors import ConnectionFailed, Unauthorized
from metadata.partitioned_topics import PartitionedTopicRecord
from tests.broker.protocols.http.console.kafka_groups import commit, orders, settings
from tests.broker.protocols.http.console.protocol_clients import channel_of
from tests.broker.protocols.http.console.transacting import client_of
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of

TOPIC = "persistent://shop/sales/orders"


async def sample(world: World) -> None:
    for node in world.nodes:
        await node.broker.history.sample()


@pytest.fixture
def drawn(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """The areas under the rates of the last page's chart, and its final backlog."""
    monkeypatch.setattr("broker.service.administration.cluster.view.BRIEF_TIMEOUT_S", 60)
    figures = {}
    original = ClusterView.topic_history

    async def recorded(*arguments):
        history = await original(*arguments)
        for name in ("published", "consumed"):
            rates = [getattr(sample, f"{name}_per_second") for sample in history.samples]
            figures[name] = round(sum(rates) * history.times_ms.step / 1000)
        figures["backlog"] = history.samples[-1].backlog if history.samples else 0
        return history

    monkeypatch.setattr(ClusterView, "topic_history", recorded)
    return figures


async def test_a_chart_follows_moves_and_forgets_a_deleted_topic(world: World, drawn) -> None:
    topic = await world.topic(partitions=2)
    admin = world.client.admin
    async with world.visitor(tenant_of(topic)) as visitor:
        for number, owners in enumerate([("b1", "b2"), ("b2", "b1"), ("b1", "b1")], 1):
            for index, owner in enumerate(owners):
                await world.move(f"{topic}-partition-{index}", owner)
                await sample(world)
                await world.publish(f"{topic}-partition-{index}", "a", "b")
            page = await visitor.get("topic", topic=topic)
            assert drawn == {"published": 4 * number, "consumed": 0, "backlog": 4 * number}
            assert f"Backlog messages {4 * number}" in page.text
            assert "averages over 5 s" in page.text
        await admin.topics.delete(topic, force=True)
        await admin.topics.create(topic, 1)
        await world.publish(topic, "new")
        await visitor.get("topic", topic=topic)
        assert drawn == {"published": 1, "consumed": 0, "backlog": 0}


@pytest.mark.extended
async def test_a_group_has_a_chart_and_links_to_its_next_record(all_ports: World, drawn) -> None:
    topic = await orders(all_ports)
    query = {"namespace": namespace_of(topic), "name": "audit"}
    async with all_ports.visitor(tenant_of(topic)) as visitor:
        with closing(Consumer(settings(all_ports, topic, group_id="audit"))) as consumer:
            await commit(consumer, 1, 1)
            await visitor.until("Lag messages 18", "group", **query)
            await sample(all_ports)
            await commit(consumer, 10, 4)
        page = await visitor.until("Lag messages 6", "group", **query)
        assert drawn["consumed"] == 12
        (link,) = [link for link in page.links if link.endswith("partition=1&offset=4")]
        text = (await visitor.get(link)).text
        assert "partition 1 offset 4" in text and "offset 3" not in text


@pytest.mark.extended
async def test_a_polled_queue_has_a_chart_and_no_consumer(all_ports: World, drawn) -> None:
    namespace = namespace_of(await all_ports.topic())
    await all_ports.client.admin.queues.create("jobs", namespace=namespace)
    async with channel_of(all_ports, namespace) as channel, all_ports.visitor("root") as visitor:
        await channel.send("jobs", 5)
        await visitor.until("ready 5", "queue", namespace=namespace, name="jobs")
        await channel.basic_get("jobs")
        page = await visitor.get("queue", namespace=namespace, name="jobs")
        assert "ready 4 unacknowledged 1" in page.text and "Consumers 0" in page.text
        assert drawn == {"published": 5, "consumed": 1, "backlog": 5}
        assert "B 0 0 " in (await visitor.get("topics", **{"topics-filter": "jobs"})).text
        text = (await visitor.get("topic", topic=f"{namespace}/jobs")).text
        assert " 0 Consumers Consumer" in text and "basic.get" in text


@pytest.mark.extended
async def test_only_brokers_ask_and_a_silent_one_is_named(world: World, drawn, monkeypatch) -> None:
    topic = await world.topic()
    async with client_of(world, tenant_of(await world.topic())) as stranger:
        inspection = RemoteInspection(stranger.admin.topics._transport)
        with pytest.raises(Unauthorized):
            await inspection.topic_history([topic], WHOLE_TOPIC, 0, 1)

    async def refuse(*_: object) -> None:
        raise ConnectionFailed("lost")

    monkeypatch.setattr(RemoteInspection, "topic_history", refuse)
    async with world.visitor("root") as visitor:
        assert "do not respond: b2." in (await visitor.get("topic", topic=topic)).text


async def test_sampling_and_unloaded_topics_are_bounded(world: World, monkeypatch) -> None:
    monkeypatch.setattr(topic_history, "SERIES_PER_SAMPLE", 4)
    monkeypatch.setattr(topic_history, "MAX_UNLOADED_POINTS", 60)
    topic = await world.topic(partitions=5)
    for index in range(5):
        await world.move(f"{topic}-partition-{index}", "b1")
        await world.publish(f"{topic}-partition-{index}", "a")
    broker = world.nodes[0].broker
    histories = topic_history.TopicHistories(broker.registry, broker.clock, 3_600_000)
    for sampled in (2, 4, 5):
        await histories.sample()
        assert len(histories._loaded) == sampled
    await world.client.admin.topics.delete(topic, force=True)
    await histories.sample()
    await histories.sample()
    assert len(await histories.read([topic], SeriesKey("subscription", "billing"), 0, 1)) == 1


@pytest.mark.parametrize(("rate", "limit", "most"), [(3, 8, 8), (3, 240, 240), (0, 240, 2)])
def test_a_series_stays_small_and_covers_its_period(rate: int, limit: int, most: int) -> None:
    series = Series(Point(0, 0, 0, 0, 0))
    for now in range(1, 2_000):
        series.append(Point(now, now * rate, 0, 0, 0), oldest_ms=now - 720, max_points=limit)
        assert len(series) <= most
    points = points_in(series.values)
    assert points[0].time_ms <= now - 720 < points[1].time_ms and points[-1].time_ms == now
    assert all(point.published == point.time_ms * rate for point in points)


def owner(partition: int, epoch: int, start_s: int, end_s: int, backlog: int) -> OwnerHistory:
    points = [Point(time_s * 1000, 0, 0, backlog, 0) for time_s in (start_s, end_s)]
    name = f"{TOPIC}-partition-{partition}"
    return OwnerHistory(name, 0, epoch, start_s * 1000, end_s == 4, 0, points)


@pytest.mark.parametrize(
    ("owners", "backlogs", "missing"),
    [
        pytest.param([owner(1, 1, 0, 3, 5), owner(1, 2, 2, 4, 7)], [5, 7, 7, 7], 0, id="overlap"),
        pytest.param([owner(1, 1, 0, 1, 5), owner(1, 2, 4, 4, 7)], [5, 5, 5, 7], 0, id="unloaded"),
        pytest.param([owner(1, 1, 0, 1, 5), owner(1, 3, 4, 4, 7)], [5, 0, 0, 7], 2, id="lost"),
        pytest.param([owner(1, 2, 4, 4, 7)], [0, 0, 0, 7], 3, id="taken over"),
        pytest.param([owner(2, 1, 0, 2, 5)], [5, 5, 0, 0], 0, id="removed by a resize"),
        pytest.param(
            [owner(1, 1, 0, 1, 5), owner(1, 2, 3, 4, 7)._replace(subscribed_ms=3_000)],
            [0, 0, 7, 7],
            0,
            id="subscribed again",
        ),
    ],
)
async def test_a_partition_counts_once_or_is_missing(owners, backlogs, missing) -> None:
    records = {TOPIC: PartitionedTopicRecord(TOPIC, 2)}
    samples = await sum_of_owners([owner(0, 1, 0, 4, 0), *owners], records, range(0, 4_001, 1_000))
    assert [sample.backlog for sample in samples] == backlogs
    assert sum(sample.missing_partitions for sample in samples) == missing
