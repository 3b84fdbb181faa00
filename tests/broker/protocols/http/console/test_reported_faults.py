"""Faults that users have reported about the consoles and tools of Kafka and RabbitMQ."""

import asyncio
import json
import time
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import aiohttp
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from broker.protocols.http.console.page import url
from magnetar.errors import InvalidArgument, ResourceNotFound
from tests.broker.protocols.http.console.kafka_groups import commit, orders, settings
from tests.broker.protocols.http.console.protocol_clients import channel_of
from tests.broker.protocols.http.console.transacting import command
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import Rest, token_of
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
ROOT = {"Authorization": f"Bearer {token_of('root')}"}


async def commit_as(world: World, topic: str, group: str, *offsets: int) -> None:
    consumer = Consumer(settings(world, topic, group_id=group))
    try:
        await commit(consumer, *offsets)
    finally:
        await asyncio.to_thread(consumer.close)


async def test_aborted_messages_are_no_lag(all_ports: World) -> None:
    world, topic = all_ports, await all_ports.topic()
    admin, namespace = world.client.admin, namespace_of(topic)
    producer = Producer(settings(world, topic, transactional_id="t"))

    def transaction(end) -> None:
        producer.begin_transaction()
        for _ in range(3):
            producer.produce("orders", b"x")
        assert not producer.flush(30)
        end(30)

    def read_and_commit() -> None:
        consumer = Consumer(settings(world, topic, group_id="g", enable_auto_commit=False))
        consumer.assign([TopicPartition("orders", 0, 0)])
        consumer.commit(consumer.consume(3, 30)[-1], asynchronous=False)
        consumer.close()

    async def lags() -> list[int]:
        stats = await admin.topics.stats(topic)
        return [
            (await admin.groups.get("g", namespace=namespace)).lag,
            *(one.lag for one in (await admin.groups.list()).groups),
            *(one.backlog_messages for one in stats.groups),
        ]

    await asyncio.to_thread(producer.init_transactions, 30)
    await asyncio.to_thread(transaction, producer.commit_transaction)
    await asyncio.to_thread(transaction, producer.abort_transaction)
    await asyncio.to_thread(read_and_commit)
    await eventually(lags, [0, 0, 0])

    later_ms = world.nodes[0].broker.clock.wall_ms()
    await asyncio.to_thread(transaction, producer.commit_transaction)
    await eventually(lags, [3, 3, 3])
    (partition,) = (await admin.groups.get("g", namespace=namespace)).partitions
    (hold,) = (one for one in (await admin.topics.stats(topic)).holds if one.kind == "group")
    assert partition.oldest_ms == hold.oldest_backlog_ms >= later_ms
    assert (
        await admin.groups.preview_reset("g", "latest", namespace=namespace)
    ).skipped_messages == 3


async def test_a_preview_names_its_time_and_counts_a_partition_without_an_offset(
    all_ports: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, topic = all_ports, await orders(all_ports)
    role, namespace = tenant_of(topic), namespace_of(topic)
    await commit_as(world, topic, "g", 4)

    preview = await world.client.admin.groups.preview_reset("g", "latest", namespace=namespace)
    assert [(x.old_offset, x.skipped_messages) for x in preview.changes] == [(4, 6), (None, 10)]

    async with world.visitor(role) as visitor:
        target = {"to": "time", "value": "2026-01-31T09:30+05:30"}
        shown = await visitor.get("group-reset", namespace=namespace, name="g", **target)
        assert "from 2026-01-31 04:00:00 UTC on" in shown.text
    words = [
        "admin",
        "groups",
        "reset",
        "g",
        "--dry-run",
        "--to",
        "2026-01-31T09:30",
        "--namespace",
    ]
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "IST-5:30")
            time.tzset()
            result = await command(world, role, tmp_path, *words, namespace)
    finally:
        time.tzset()
    assert "from 2026-01-31 04:00:00.000 UTC on" in result.stdout


@needs("chromedriver")
async def test_a_form_keeps_a_name_with_a_line_feed_and_what_was_typed(
    all_ports: World, user: User
) -> None:
    world, topic = all_ports, await orders(all_ports)
    namespace, groups = namespace_of(topic), world.client.admin.groups
    for name in ("g\n", "g\r\n"):  # a browser would submit the first name as the second
        await commit_as(world, topic, name, 1, 1)
    await user.sign_in(world, tenant_of(topic), "group", namespace=namespace, name="g\n")
    await user.browser.click("//option[@value='offset']")
    await user.enter("Time, offset or shift", "7")
    await user.browser.click("//h2[. = 'Members']")
    await commit_as(world, topic, "g\n", 2, 2)
    await user.sees("orders 0 nobody 2 10 8")

    await user.press("Preview reset")
    await user.press("Reset 2 partitions")
    await user.sees("Reset 2 partitions.")
    lags = [(await groups.get(x, namespace=namespace)).lag for x in ("g\n", "g\r\n")]
    assert lags == [6, 18]

    await world.client.admin.exchanges.create("e\0\n", "direct", namespace=namespace)
    await user.browser.open(world.consoles[0] + url("exchange", namespace=namespace, name="e\0\n"))
    await user.press("Show route")
    await user.sees("It reaches no queue.")


async def test_a_binding_is_removed_with_the_arguments_that_its_list_shows(
    all_ports: World,
) -> None:
    namespace, exchanges = namespace_of(await all_ports.topic()), all_ports.client.admin.exchanges
    values = [b"\xa6A", Decimal("1.50"), "1.50", datetime(2020, 1, 1), [{"x": b"\xff"}], 1, True]
    async with channel_of(all_ports, namespace) as channel:
        await channel.queue_declare("q", durable=True)
        for value in values:
            await channel.queue_bind("q", "amq.headers", "", {"a": value})

    with pytest.raises(ResourceNotFound):
        await exchanges.unbind("amq.headers", "q", arguments={"a": "1.5"}, namespace=namespace)
    for left in reversed(range(len(values))):
        one = (await exchanges.bindings(namespace=namespace))[0]
        await exchanges.unbind("amq.headers", "q", arguments=one.arguments, namespace=namespace)
        assert len(await exchanges.bindings(namespace=namespace)) == left

    async with channel_of(all_ports, namespace) as channel:
        for value in (Decimal("1.5"), b"1.5"):
            await channel.queue_bind("q", "amq.headers", "", {"a": value})
    with pytest.raises(InvalidArgument, match="differ only in the types"):
        await exchanges.unbind("amq.headers", "q", arguments={"a": "1.5"}, namespace=namespace)
    assert len(await exchanges.bindings(namespace=namespace)) == 2


async def test_null_is_told_from_empty_and_long_numbers_stay_exact(
    all_ports: World, tmp_path: Path
) -> None:
    world, topic = all_ports, await all_ports.topic()
    producer = Producer(settings(world, topic))
    for value, key in ((None, "gone"), (b"", ""), (b'{"n":23958446825181076828}', None)):
        producer.produce("orders", value, key)
    assert not await asyncio.to_thread(producer.flush, 30)

    pages = world.client.admin.messages.search(topic)
    found = [one async for page in pages for one in page.messages]
    assert [one.is_null for one in found] == [True, False, False]
    async with world.visitor(tenant_of(topic)) as visitor:
        text = (await visitor.get("messages", topic=topic)).text
    assert "key gone The value is null, as in a tombstone." in text
    assert "empty key The payload is empty." in text
    assert 'UTC {"n":23958446825181076828}' in text
    lines = (await command(world, "root", tmp_path, "search", topic, "--json")).stdout.splitlines()
    assert [json.loads(one).get("is_null") for one in lines] == [True, None, None]
    words = "admin", "messages", "get", topic, str(found[0].message_id)
    assert "null" in (await command(world, "root", tmp_path, *words)).stdout
    async with aiohttp.ClientSession(headers=ROOT) as http:
        path = f"{topic.replace(':/', '')}/search"
        _, body = await Rest(world.nodes[1], http)("GET", path)
    assert [one["isNull"] for one in body["messages"]] == [True, False, False]
