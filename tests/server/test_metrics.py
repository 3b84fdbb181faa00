"""The values that `/metrics` shows, by namespace and topic."""

import math
from collections import defaultdict
from pathlib import Path

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

from magnetar.dead_letter import REDRIVE
from tests.server.observed import standalone
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def scrape(http: aiohttp.ClientSession) -> dict[str, dict[str, float]]:
    """By name, and by the narrowest label that is not empty."""
    found: dict[str, dict[str, float]] = defaultdict(dict)
    async with http.get("/metrics") as answer:
        for family in text_string_to_metric_families(await answer.text()):
            for name, labels, value, *_ in family.samples:
                narrowest = filter(
                    None, map(labels.get, ("name", "subscription", "topic", "namespace"))
                )
                found[name][next(narrowest, "")] = value
    return found


async def test_a_namespace_sums_its_topics_also_after_one_is_unloaded(tmp_path: Path) -> None:
    async with standalone(tmp_path) as (client, http, _):
        consumer = await client.subscribe("a", "s")
        for topic in "ab":
            async with await client.create_producer(topic) as producer:
                await producer.send_many([bytes(1000)] * 3)
        await consumer.acknowledge(await consumer.receive(30_000))
        await client.admin.topics.unload("b")

        found = await scrape(http)

    for name, value in {
        "magnetar_topic_published_messages_total": 6,
        "magnetar_topic_publish_seconds_count": 2,
        "magnetar_topic_delivered_messages_total": 3,
        "magnetar_topic_end_to_end_seconds_count": 1,
        "magnetar_topic_backlog_messages": 2,
        "pulsar_msg_backlog": 2,
        "pulsar_entry_size_le_4_kb": 2,
        "pulsar_entry_size_le_16_kb": 0,
    }.items():
        assert found[name] == {"public/default": value}, name
    assert found["pulsar_rate_in"]["public/default"] > 0
    assert not found["magnetar_subscription_backlog_messages"]
    assert found["magnetar_bookie_add_seconds_count"][""] >= 2
    assert found["magnetar_bookie_fsync_seconds_sum"][""] > 0


async def test_series_are_bounded_and_still_add_up(tmp_path: Path) -> None:
    bounds = {"metrics.topics": 1, "metrics.namespaces": 1, "metrics.subscriptions": 1}
    async with standalone(tmp_path, bounds) as (client, http, _):
        await client.admin.namespaces.create("public/other")
        await (await client.subscribe("a", "behind")).close()
        for topic in ("a", "b", "c", "public/other/d"):
            async with await client.create_producer(topic) as producer:
                await producer.send(b"m")
        await client.admin.subscriptions.create("a", "current")

        before = await scrape(http)
        await client.admin.topics.unload("a")
        await client.create_producer("next")
        after = await scrape(http)

    assert before["magnetar_topic_published_messages_total"] == {
        "persistent://public/default/a": 1,
        "public/default": 2,
        "": 1,
    }
    assert before["pulsar_subscription_back_log"] == {"behind": 1}
    assert after["magnetar_topic_loaded"] == {
        "persistent://public/default/next": 1,
        "public/default": 2,
        "": 1,
    }


async def test_the_largest_lags_and_the_dead_letters_are_exported_by_default(
    tmp_path: Path,
) -> None:
    async with standalone(tmp_path, {"metrics.subscriptions": 2}) as (client, http, _):
        for topic, name, count in (
            ("a", "busy", 3),
            ("b", "idle", 5),
            ("c", "small", 1),
            ("d", REDRIVE, 9),
        ):
            await client.admin.topics.create(topic)
            await client.admin.subscriptions.create(topic, name)
            async with await client.create_producer(topic) as producer:
                await producer.send_many([b""] * count)
        consumer = await client.subscribe("a", "busy")
        await consumer.acknowledge(await consumer.receive(30_000))
        letters = (await scrape(http))["magnetar_topic_dead_letter_messages"]
        for topic in "bd":
            await client.admin.topics.unload(topic)

        async def figures() -> list[dict[str, float]]:
            found = await scrape(http)
            return [found["magnetar_lag_messages"], found["magnetar_topic_dead_letter_messages"]]

        await eventually(figures, [{"busy": 2, "idle": 5}, letters])
        found = await scrape(http)

    assert letters == {"public/default": 9}
    assert found["magnetar_lag_acknowledged_per_second"]["busy"] > 0
    assert found["magnetar_lag_seconds"]["idle"] > 0
    assert found["magnetar_lag_drain_seconds"]["idle"] == math.inf


async def test_the_lag_does_not_show_names_that_are_hidden(tmp_path: Path) -> None:
    async with standalone(tmp_path, {"metrics.namespaces": 0}) as (client, http, _):
        await client.subscribe("a", "s")

        assert not (await scrape(http))["magnetar_lag_messages"]


async def test_the_age_of_a_backlog_is_read_without_a_request(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("broker.service.monitoring.lags.AGES_INTERVAL_S", 0.01)
    async with standalone(tmp_path) as (client, http, _):
        await client.subscribe("a", "s")
        await (await client.create_producer("a")).send(b"")

        async def age_s() -> float:
            return (await scrape(http))["magnetar_lag_seconds"]["s"]

        await eventually(age_s)


async def test_the_bookie_follows_a_rename_of_its_cluster(tmp_path: Path) -> None:
    async with standalone(tmp_path) as (client, http, _):
        await client.admin.clusters.rename("east")

        async def renamed() -> bool:
            async with http.get("/metrics") as answer:
                return 'bookie_SERVER_STATUS{cluster="east"}' in await answer.text()

        await eventually(renamed)
