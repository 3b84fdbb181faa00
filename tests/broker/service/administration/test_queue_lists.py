"""The list of all queues, and `doctor` on queues and exchanges, with a real AMQP client."""

import shlex
from dataclasses import replace

import aiohttp
import pytest
from pika.exceptions import NackError, UnroutableError

from broker.features.queues.exchanges import unroutable
from broker.features.queues.routing.message import Message, properties_of
from broker.service.doctor import queue_rules
from magnetar import errors
from magnetar.admin.exchange_values import QueuePolicy, UnroutableMessages
from magnetar.admin.inspection_values import Subject
from magnetar.admin.pages import PageInfo, PageRequest
from metadata.topics import TopicRepository
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, bearer, client, prepare
from tests.broker.protocols.amqp.threaded import pika_channel
from tests.support.waiting import eventually

__all__ = ["made"]
extended = pytest.mark.extended
SALES = "shop/sales"
IN = {"namespace": SALES}


@pytest.fixture
async def nodes(made):
    async with made.broker("b1", access=access(), amqp_port=0) as first:
        await prepare(first)
        async with made.broker("b2", access=access(), amqp_port=0) as second:
            yield first, second


@pytest.fixture
async def admin(nodes):
    async with client(nodes[0], "boss") as one:
        yield one.admin


def channel_at(node):
    return pika_channel(node.amqp_address, SALES, "boss", bearer("boss").removeprefix("Bearer "))


async def figures(admin, *page, **where):
    found = await admin.queues.summaries(page=PageRequest(*page), **where)
    return [
        (one.name, one.ready, one.unacknowledged, one.consumers) if one.known else (one.name,)
        for one in found.queues
    ]


async def problems(admin, topic=""):
    return [one for one in await admin.diagnose(topic) if one.subject or one.topic]


async def codes(admin):
    return sorted((one.code, one.subject and one.subject.name) for one in await problems(admin))


def loaded(nodes):
    return sorted(topic.name for one in nodes for topic in one.broker.registry.all())


@extended
async def test_queues_are_listed_with_figures_to_those_who_may_see_them(nodes, admin):
    for name in ("idle", "a/b", "jobs"):
        await admin.queues.create(name, **IN)
    await admin.queues.set_policy(QueuePolicy("short", "^[ij]", {"max-length": 9}), **IN)
    async with channel_at(nodes[1]) as channel, client(nodes[1], "root") as root:
        await root.admin.queues.create("other")
        await channel.queue_declare("mine", exclusive=True)
        await channel.send("jobs", 5)
        await channel.send("a/b", 1)
        await channel.hold("jobs", 2)
        jobs, slashed = ("jobs", 3, 2, 1), ("a/b", 1, 0, 0)
        assert await figures(admin) == [slashed, ("idle", 0, 0, 0), jobs, ("mine", 0, 0, 0)]
        assert await figures(admin, "", "-ready", 0, 2) == [jobs, slashed]
        assert await figures(admin, "", "-incoming", 1, 1) == [slashed]
        assert (await admin.queues.summaries(page=PageRequest("JOB"))).page == PageInfo(4, 1)
        assert (await root.admin.queues.summaries()).page.total == 5
        assert await figures(root.admin, tenant="public") == [("other", 0, 0, 0)]
        assert (await admin.queues.summaries(tenant="public")).page == PageInfo()
        with pytest.raises(errors.Unauthorized):
            await admin.queues.summaries(namespace="public/default")
        with pytest.raises(errors.InvalidArgument, match="unacknowledged"):
            await figures(admin, "", "depth")
        assert [one.matched_queues for one in await admin.queues.policies(**IN)] == [2]

        (consumer,) = (await admin.queues.get("jobs", **IN)).attached
        assert (consumer.name, consumer.prefetch, consumer.unacknowledged) == ("worker", 2, 2)
        listed = await admin.connections.list(tenant="shop", protocol="amqp")
        assert [one.id for one in listed.connections] == [consumer.connection]
        async with client(nodes[0], "app") as app:
            seen = await app.admin.queues.get("jobs", **IN)
            assert seen.attached == (replace(consumer, connection=""),)
        async with (
            aiohttp.ClientSession(headers={"Authorization": bearer("boss")}) as http,
            http.get(f"http://{nodes[0].admin_address}/admin/v2/queues?sort=-ready&limit=1") as got,
        ):
            body = await got.json()
        assert body["page"] == {"total": 4, "matching": 4, "unanswered": {}}
        assert [(one["name"], one["ready"], one["policy"]) for one in body["queues"]] == [
            ("jobs", 3, "short")
        ]


@extended
async def test_lists_and_doctor_load_no_topic_after_a_restart_or_a_crash(made):
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "boss") as boss:
            for name in ("crashed", "jobs"):
                await boss.admin.queues.create(name, **IN)
                await boss.publish("", name, b"job", **IN)
    session = made.store.open_session()
    topics = TopicRepository(session)
    for name in ("crashed", "__exchanges"):  # a crash leaves no figures in the record
        record, version = await topics.get(f"persistent://{SALES}/{name}")
        await topics.update(replace(record, unloaded=None), version)
    await session.close()
    async with (
        made.broker("b1", access=access()) as first,
        made.broker("b2", access=access()) as second,
        client(second, "boss") as boss,
    ):
        await eventually(lambda: figures(boss.admin), [("crashed",), ("jobs", 1, 0, 0)])
        (found,) = [one for one in await problems(boss.admin) if one.severity != "note"]
        assert found.problem == "queue 'jobs' of shop/sales has no consumer"
        assert (found.subject, found.subscription) == (Subject("queue", SALES, "jobs"), "")
        assert shlex.split(found.command)[1:5] == ["admin", "queues", "get", "jobs"]
        assert loaded([first, second]) == []
        assert (await boss.admin.queues.get("crashed", **IN)).messages == 1


@extended
async def test_doctor_names_stuck_consumers_and_full_queues(nodes, admin, monkeypatch):
    retry = {"x-message-ttl": 3_600_000, "x-dead-letter-exchange": "amq.direct"}
    await admin.queues.create("retry", arguments=retry, **IN)
    await admin.queues.create("jobs", **IN)
    async with channel_at(nodes[1]) as channel:
        await channel.send("retry")
        await channel.send("jobs", 3)
        assert await codes(admin) == [("no_consumers", "jobs")]
        (note,) = await problems(admin, f"{SALES}/retry")
        assert (note.severity, note.code) == ("note", "delayed_messages")
        held = await channel.hold("jobs", 2)
        assert await codes(admin) == []
        monkeypatch.setattr(queue_rules, "UNACKNOWLEDGED_S", 0.001)
        await eventually(lambda: codes(admin), [("not_acknowledging", "jobs")])
        assert "whole prefetch of 2 messages" in (await problems(admin))[0].problem
        await channel.basic_ack(held[1], multiple=True)
        await eventually(lambda: codes(admin), [])

        await admin.queues.create("drops", arguments={"x-max-length": 2}, **IN)
        limits = {"x-max-length-bytes": 7, "x-overflow": "reject-publish"}
        await admin.queues.create("refuses", arguments=limits, **IN)
        await channel.send("drops", 5)
        with pytest.raises(NackError):
            await channel.send("refuses", 3)
    await admin.queues.purge("jobs", **IN)
    assert sorted((one.problem, one.effect) for one in await problems(admin)) == [
        (
            "queue 'drops' of shop/sales is full (max-length 2), because it has no consumer",
            "it drops its oldest messages (3 so far)",
        ),
        (
            "queue 'refuses' of shop/sales is full (max-length-bytes 7), because it has no"
            " consumer",
            "it refuses new messages, which only publishers with confirms notice (1 so far)",
        ),
    ]
    for name in ("drops", "refuses"):
        await admin.queues.purge(name, **IN)
    await eventually(lambda: codes(admin), [])


@extended
async def test_doctor_names_a_message_that_is_requeued_again_and_again(nodes, admin):
    await admin.queues.create("jobs", **IN)
    async with channel_at(nodes[1]) as channel:
        await channel.send("jobs")
        for _ in range(queue_rules.MANY_RETURNS):
            await channel.basic_nack((await channel.basic_get("jobs"))[0].delivery_tag)
        (tag,) = await channel.hold("jobs", 1)
        (found,) = await problems(admin)
        assert found.problem.endswith("has a message that its consumers have requeued 20 times")
        await channel.basic_reject(tag, requeue=False)
        await eventually(lambda: codes(admin), [])


@extended
async def test_doctor_names_dead_letters_that_reach_no_queue(nodes, admin):
    await admin.queues.create("jobs", arguments={"x-dead-letter-exchange": "failed"}, **IN)
    (found,) = await problems(admin)
    assert "its dead-letter exchange 'failed' does not exist" in found.problem
    await admin.exchanges.create("failed", **IN)
    assert await codes(admin) == []
    async with channel_at(nodes[1]) as channel:
        await channel.send("jobs", 1)
        await channel.basic_reject(*await channel.hold("jobs", 1), requeue=False)
        await eventually(lambda: codes(admin), [("dead_letters_lost", "jobs")])
        (found,) = await problems(admin)
        assert "exchange 'failed' routes the key 'jobs' to no other queue" in found.problem
        assert "(1 so far)" in found.effect
        full = {"x-max-length": 0, "x-overflow": "reject-publish"}
        await admin.queues.create("parked", arguments=full, **IN)
        await admin.exchanges.bind("failed", "parked", "jobs", **IN)
        assert await codes(admin) == []
    async with channel_at(nodes[1]) as channel:
        await channel.send("jobs", 1)
        await channel.basic_reject(*await channel.hold("jobs", 1), requeue=False)
        await eventually(lambda: codes(admin), [("dead_letters_blocked", "jobs")])


@extended
async def test_unroutable_messages_are_counted_at_all_brokers(nodes, admin):
    await admin.policies.set({"mqtt_joins_amq_topic": True}, **IN)
    for name in ("events", "celeryev", "listened", "asked"):
        await admin.exchanges.create(name, "topic", **IN)
    async with channel_at(nodes[0]) as first, channel_at(nodes[1]) as second:
        await first.queue_declare("mine", exclusive=True)
        await first.queue_bind("mine", "listened", "wanted")
        for name in ("amq.topic", "celeryev", "listened"):
            await first.send("other", exchange=name)
        await first.send("amq.gen-left")
        assert await codes(admin) == []
        await first.send("order.payed", 2, "events")
        for name in ("events", "asked"):
            with pytest.raises(UnroutableError):
                await second.send("order.new", 1, name, mandatory=True)
    counts = {one.exchange: one for one in (await admin.exchanges.unroutable()).exchanges}
    assert sorted(counts) == ["", "amq.topic", "asked", "celeryev", "events", "listened"]
    events = counts["events"]
    assert (events.messages, events.returned_messages) == (3, 1)
    assert events.routing_keys == events.unmatched_keys == ("order.new", "order.payed")
    found = {one.subject.name: one for one in await problems(admin)}
    assert (found["events"].severity, found["asked"].severity) == ("warning", "note")
    assert found["events"].effect.startswith("2 messages dropped")
    async with client(nodes[0], "app") as app, client(nodes[0], "stranger") as stranger:
        for one in (app, stranger):
            assert (await one.admin.exchanges.unroutable()).exchanges == ()
            assert await problems(one.admin) == []
    await admin.queues.create("orders", **IN)
    await admin.exchanges.bind("events", "orders", "order.*", **IN)
    assert ("messages_unroutable", "events") not in await codes(admin)
    async with (
        aiohttp.ClientSession(headers={"Authorization": bearer("boss")}) as http,
        http.get(f"http://{nodes[1].admin_address}/admin/v2/unroutable", params=IN) as got,
    ):
        (row,) = [one for one in (await got.json())["exchanges"] if one["exchange"] == "events"]
    assert (row["messages"], row["unmatchedKeys"]) == (3, [])


def test_old_unroutable_messages_are_no_finding():
    found = UnroutableMessages(SALES, "events", 1, 0, 1_000, ("key",), ("key",))
    assert [*queue_rules.of_unroutable(found, 1_000 + queue_rules.UNROUTABLE_MS)]
    assert not [*queue_rules.of_unroutable(found, 1_001 + queue_rules.UNROUTABLE_MS)]


def test_the_log_of_unroutable_messages_is_bounded(monkeypatch):
    monkeypatch.setattr(unroutable, "MAX_EXCHANGES", 2)
    log, large = unroutable.UnroutableLog(), properties_of({"large": "." * 5_000})
    for exchange, key in ("a1", "b1", *(f"a{number}" for number in range(9)), "c1"):
        log.add(SALES, Message(exchange, key, large, b"body"), 0, is_returned=False)
    assert [*log.by_exchange] == [(SALES, "a"), (SALES, "c")]
    kept = log.by_exchange[SALES, "a"]
    assert (kept.messages, [*kept.samples]) == (10, [*"45678"])
    assert max(one.size_bytes for one in kept.samples.values()) < 1_000
