"""The lag of subscriptions, queues and groups in the statistics, the list and the console."""

import asyncio
import time
from contextlib import closing
from datetime import UTC, datetime

import pytest
from confluent_kafka import Consumer

from broker.protocols.http.console.charts import charts_of
from broker.protocols.http.console.pages.reason_groups import grouped
from broker.service.administration.cluster.view import ClusterView
from broker.service.administration.subscriptions import backlogs
from broker.service.administration.subscriptions.routed import Subscriptions
from broker.service.monitoring.history import BrokerSample, sum_of_brokers
from broker.service.monitoring.lags import groups_of
from broker.topic.lag_meter import LagTotals
from magnetar import ConsumerType
from magnetar.admin.pages import PageRequest
from magnetar.errors import CorruptRecord
from tests.broker.protocols.http.console.kafka_groups import commit, orders, settings
from tests.broker.protocols.http.console.protocol_clients import channel_of
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import WAIT_MS, World, namespace_of, tenant_of
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

SLOW_RETRY = {"consumer_type": ConsumerType.Shared, "negative_ack_redelivery_delay_ms": 3_600_000}


async def rows(world: World, **options):
    return (await world.client.admin.subscriptions.backlogs(**options)).subscriptions


def loaded(world: World, topic: str):
    return next(filter(None, (node.broker.registry.get(topic) for node in world.nodes)))


async def test_only_acknowledgements_and_rejections_count(world: World) -> None:
    topic = await world.topic()
    await world.publish(topic, *"abcdefgh")
    async with await world.client.subscribe(topic, "billing", **SLOW_RETRY) as consumer:
        messages = [await consumer.receive(WAIT_MS) for _ in range(4)]
        consumer.negative_acknowledge(messages[0])
        for message in (messages[3], messages[1], messages[3]):
            await consumer.acknowledge(message)
    await world.client.admin.subscriptions.skip(topic, "billing", 2)

    assert loaded(world, topic).state.subscriptions["billing"].backlog.lag_totals == LagTotals(
        8, 2, 1
    )


async def test_a_cumulative_acknowledgement_and_a_filter_count_each_message(world: World) -> None:
    topic = await world.topic()
    async with await world.client.subscribe(topic, "eu", filter="region = 'eu'") as consumer:
        await world.publish(topic, "a", "b")
        await world.publish(topic, *"cde", properties={"region": "eu"})
        messages = [await consumer.receive(WAIT_MS) for _ in range(3)]
        await consumer.acknowledge_cumulative(messages[1])

        assert loaded(world, topic).state.subscriptions["eu"].backlog.lag_totals == LagTotals(
            5, 4, 0
        )


async def test_a_reloaded_topic_keeps_the_age_and_starts_new_rates(world: World) -> None:
    topic, admin = await world.topic(), world.client.admin
    await world.publish(topic, "a", "b")
    before = (await admin.subscriptions.stats(topic, "billing")).lag
    assert before.published_per_second > 0 and before.oldest_backlog_ms
    await admin.topics.unload(topic)

    async def unloaded():
        return [row.lag for row in await rows(world) if not row.loaded]

    for lag in (
        *await eventually(unloaded),
        (await admin.subscriptions.stats(topic, "billing")).lag,
    ):
        assert (lag.backlog_messages, lag.oldest_backlog_ms) == (2, before.oldest_backlog_ms)
        assert (lag.published_per_second, lag.drain_seconds) == (0, None)


async def test_a_partition_without_a_backlog_adds_to_the_rates(world: World, monkeypatch) -> None:
    topic = await world.topic(partitions=2)
    async with await world.client.subscribe(f"{topic}-partition-0", "billing") as consumer:
        await world.publish(f"{topic}-partition-0", "a")
        await consumer.acknowledge(await consumer.receive(WAIT_MS))
        assert not await rows(world)
        assert [row.backlog_messages for row in await rows(world, include_all=True)] == [0]
        await world.publish(f"{topic}-partition-1", "b")

        [row] = await rows(world, page=PageRequest(sort="-drain"))
        assert row.lag.backlog_messages == 1 and row.lag.acknowledged_per_second > 0
        assert row.lag.oldest_backlog_ms

        monkeypatch.setattr(backlogs, "MAX_CAUGHT_UP_ROWS", 0)
        for include_all in (False, True):
            found = await world.client.admin.subscriptions.backlogs(include_all=include_all)
            assert bool(found.page.unanswered) == include_all


async def test_one_page_has_all_kinds_of_consumers(all_ports: World) -> None:
    topic = await orders(all_ports)
    namespace, admin = namespace_of(topic), all_ports.client.admin
    await admin.subscriptions.create(topic, "audit", 1)
    await admin.queues.create("jobs", namespace=namespace)
    async with channel_of(all_ports, namespace) as channel:
        await channel.send("jobs", 5)

    async def figures():
        found = await rows(all_ports, include_all=True)
        return [(row.kind, row.queue or row.subscription, row.backlog_messages) for row in found]

    others = [("subscription", "audit", 20), ("subscription", "jobs", 5)]
    with closing(Consumer(settings(all_ports, topic, group_id="audit"))) as consumer:
        for offset in (1, 8):
            await commit(consumer, offset, offset)
            await eventually(lambda: _has(figures, ("group", "audit", 20 - 2 * offset)))  # noqa: B023
    assert await figures() == [*others, ("group", "audit", 4)]
    assert [row.kind for row in await rows(all_ports)] == ["subscription"] * 2
    [group] = (await admin.topics.stats(topic)).groups
    assert group.lag.acknowledged_per_second > 0 and group.lag.oldest_backlog_ms

    async with all_ports.visitor(tenant_of(topic)) as visitor:
        page = await visitor.get("subscriptions")
        assert "audit Kafka group" in page.text and "jobs queue" in page.text
        for start in ("group?", "queue?", "subscription?"):
            [link] = [one for one in page.links if one.startswith(start)]
            assert (await visitor.get(link)).status == 200
    async with all_ports.visitor(tenant_of(await all_ports.topic())) as stranger:
        assert "audit" not in (await stranger.get("subscriptions")).text


@pytest.mark.parametrize("is_reloaded", [False, True], ids=["loaded", "reloaded"])
async def test_deleted_messages_are_not_a_groups_lag(all_ports: World, is_reloaded: bool) -> None:
    topic, admin = await orders(all_ports), all_ports.client.admin
    partition = f"{topic}-partition-0"

    async def figures():
        return [row.backlog_messages for row in await rows(all_ports, include_all=True)]

    with closing(Consumer(settings(all_ports, topic, group_id="audit"))) as consumer:
        await commit(consumer, 2, 2)
        await eventually(figures, [16])
        await admin.topics.truncate(topic)
        await all_ports.publish(partition, *"abc")
        if is_reloaded:
            await admin.topics.unload(topic)

        [group] = (await admin.topics.stats(topic)).groups
        assert group.backlog_messages == group.lag.backlog_messages == 3
        assert group.lag.oldest_backlog_ms
        await commit(consumer, 11, 10)
        await eventually(figures, [2])
    assert [one.totals.acknowledged for one in groups_of(loaded(all_ports, partition))] == [1]


async def _has(figures, row) -> bool:
    return row in await figures()


async def test_the_chart_of_a_subscription_sums_all_brokers(world: World, monkeypatch) -> None:
    monkeypatch.setattr("broker.service.administration.cluster.view.BRIEF_TIMEOUT_S", 60)
    original, areas = ClusterView.topic_history, []

    async def recorded(*arguments):
        history = await original(*arguments)
        rates = [(one.acknowledged_per_second, one.failed_per_second) for one in history.samples]
        step_s = history.times_ms.step / 1000
        areas.append([round(sum(column) * step_s) for column in zip(*rates, strict=True)])
        return history

    monkeypatch.setattr(ClusterView, "topic_history", recorded)
    topic = await world.topic()
    await world.publish(topic, *"abcd")
    async with await world.client.subscribe(topic, "billing", **SLOW_RETRY) as consumer:
        consumer.negative_acknowledge(await consumer.receive(WAIT_MS))
        for _ in range(3):
            await consumer.acknowledge(await consumer.receive(WAIT_MS))
    for _ in world.nodes:  # one of them has to ask the other
        world.consoles.reverse()
        async with world.visitor("root") as visitor:
            page = await visitor.get("subscription", topic=topic, subscription="billing")
        assert "Backlog messages 1" in page.text and "has no consumer" in page.text
    assert areas == [[3, 1]] * 2


async def test_the_servers_page_has_the_core_and_memory_of_each_broker(world: World) -> None:
    for node in world.nodes:
        history = node.broker.history
        history._cpu_s, history._resident_bytes = lambda: 1e6, lambda: 300 << 20
        await history.sample()

    async with world.visitor("root") as visitor:
        assert (await visitor.get("servers")).text.count("% 300.0 MiB") == 2


def test_the_chart_shades_the_time_for_which_a_broker_is_missing() -> None:
    survivor = [
        BrokerSample(at * 5_000, registered_brokers=2 if at < 4 else 1) for at in range(1, 7)
    ]
    fetched_before_its_end = survivor[:1]

    summed = sum_of_brokers([survivor, fetched_before_its_end])

    assert {chart.incomplete for chart in charts_of(summed, 0, 30_000)} == {
        "M100.0 0H300.0V100H100.0z"
    }


async def test_reasons_that_differ_in_ids_are_one_group_to_redrive(world: World) -> None:
    topic = await world.topic()
    dead = await world.fail(topic, "order A-17: 5% 'off'!", "order B-203: 5% 'off'!", "timeout")
    async with world.visitor("root") as visitor:
        page = await visitor.get("dead-letters", topic=dead)
        assert "order …: 5% 'off'! 2" in page.text
        question = await visitor.submit(page, "like=")
        assert "publishes 2 dead letters" in question.text
        assert "Redrove 2 dead letters" in (await visitor.confirm(question)).text


def test_reasons_stay_apart_if_their_pattern_would_match_another() -> None:
    assert [one.text for one in grouped(["no 1", "no 2", "no disk"])] == ["no 1", "no 2", "no disk"]


async def test_a_reset_that_repeats_messages_also_counts_those_it_discards(world: World) -> None:
    topic, admin = await world.topic(), world.client.admin
    await admin.subscriptions.create(topic, "keeper")
    await world.publish(topic, "failing")
    await asyncio.sleep(0.02)
    between = datetime.now(UTC).isoformat(timespec="milliseconds")
    await asyncio.sleep(0.02)
    await world.publish(topic, *"abc")
    async with await world.client.subscribe(topic, "billing", **SLOW_RETRY) as consumer:
        for message in [await consumer.receive(WAIT_MS) for _ in range(4)][1:]:
            await consumer.acknowledge(message)

    async with world.visitor("root") as visitor:
        page = await visitor.get("subscription", topic=topic, subscription="billing")
        question = await visitor.submit(page, "reset", to="time", time=between)
        for shown in (question, await visitor.confirm(question)):
            assert "1 message will never be delivered, and consumers get 3 messages" in shown.text
    assert await world.backlog(topic) == 3


async def test_a_reset_that_cannot_be_counted_has_an_upper_bound(world: World, monkeypatch) -> None:
    async def unknown(*_, **__):
        raise CorruptRecord("the topic is damaged")

    monkeypatch.setattr(Subscriptions, "preview_discard", unknown)
    topic = await world.topic()
    await world.publish(topic, *"abc")
    async with world.visitor("root") as visitor:
        page = await visitor.get("subscription", topic=topic, subscription="billing")
        question = await visitor.submit(page, "reset", to="latest")
        assert "Up to 3 messages will never be delivered" in question.text
        await visitor.confirm(question)
    assert await world.backlog(topic) == 0


async def test_the_deletion_of_a_broadcast_group_counts_every_member(world: World) -> None:
    topic = await world.topic()
    for member in "ab":
        await world.client.subscribe(
            topic, "caches", consumer_type=ConsumerType.Broadcast, consumer_name=member
        )
    await world.publish(topic, *"abc")
    async with world.visitor("root") as visitor:
        page = await visitor.get("subscription", topic=topic, subscription="caches")
        question = await visitor.submit(page, "delete-subscription")
        assert "backlog of 6 messages" in question.text
        assert "This discarded 6 messages." in (await visitor.confirm(question)).text


async def test_failing_messages_link_to_the_policy_that_limits_them(world: World) -> None:
    topic = await world.topic()
    await world.publish(topic, "a")
    async with (
        await world.client.subscribe(topic, "billing", **SLOW_RETRY) as consumer,
        world.visitor("root") as visitor,
    ):
        consumer.negative_acknowledge(await consumer.receive(WAIT_MS))
        page = await visitor.until(
            "Open the policies", "subscription", topic=topic, subscription="billing"
        )
        [link] = [one for one in page.links if one.startswith("policies?") and "filter" in one]
        form = (await visitor.get(link)).text
    assert "dead_letter_policies" in form and "retention_minutes" not in form


@needs("chromedriver")
async def test_the_meters_of_the_cores_are_aligned(world: World, user: User) -> None:
    for node, share in zip(world.nodes, (1, 0.05), strict=True):
        history = node.broker.history
        history._cpu_s = lambda share=share: share * time.monotonic()
        await history.sample()
        await asyncio.sleep(0.1)
        await history.sample()

    await user.sign_in(world, "root", "servers")

    meters = await user.browser.run(
        "return [...document.querySelectorAll('td.number progress')]"
        ".map(one => [one.parentNode.innerText.length, one.getBoundingClientRect().left])"
    )
    lengths, edges = zip(*meters, strict=True)
    assert len({*lengths}) == 2 and len({*edges}) == 1
