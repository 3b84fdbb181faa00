"""Connections outlive their topic's owner, and clients that lose their broker may return."""

import asyncio

import pytest

from broker.features.mqtt.events import Event
from broker.features.mqtt.feature import Mqtt
from broker.settings import MqttLimits
from magnetar.errors import NotOwner, TopicNotFound
from tests.broker.protocols.mqtt.offline_sessions import HOW, numbers
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will, packet
from tests.broker.protocols.mqtt.wills import WILLS, link, watching, wills_of, without_owner
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


def coordinator(cluster):
    return cluster.topic.features.get(Mqtt).coordinator


async def crash(node) -> None:
    await node.abort()
    node.stop = lambda: asyncio.sleep(0)


def lose_responses(node) -> None:
    """Drop what the owner sends in the current stream."""
    one = link(node)

    def opened(response):
        del one.received, one.opened
        one.opened(response)

    one.received, one.opened = lambda _response: None, opened


@pytest.mark.parametrize("options", [{}, PERSISTENT])
@HOW
async def test_each_step_of_a_delivery_goes_on_and_is_not_repeated(cluster, how, options):
    one = await cluster.client("s", will=Will("a", b"will"), receive_maximum=2, **options)
    publisher = await cluster.client()
    await one.subscribe("a", qos=2)
    await publisher.publish("a", b"done", b"released", b"sent", b"queued", qos=2)
    await one.receive()
    one.send(Event.PUBREC, released := (await one.peek()).packet_id)
    await one.response(Event.PUBREL, released)
    sent = await one.peek()
    await publisher.response(Event.PUBREC, stored := publisher.start_publishing("a", b"last", 2))

    for _ in range(2):
        await cluster.reload(how)
        await one.sync()

    assert not (one.messages or one.responses)
    publisher.send(Event.PUBREL, stored)
    assert await publisher.response(Event.PUBCOMP, stored) == [0]
    one.send(Event.PUBCOMP, released)
    await one.acknowledge(sent)
    await publisher.publish("a", b"end")
    assert await one.payloads(3) == [b"queued", b"last", b"end"]


@pytest.mark.parametrize("topic_filter", ["a", "$share/g/a"])
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_a_planned_move_loses_and_repeats_nothing(cluster, qos, topic_filter):
    one, publisher = await cluster.client(receive_maximum=5), await cluster.client()
    await one.subscribe(topic_filter, qos=2)
    await publisher.publish("a", *numbers(0, 6))  # these fill the window, so the rest is queued

    for start in range(6, 126, 40):
        sending = asyncio.create_task(publisher.publish("a", *numbers(start, start + 40), qos=qos))
        for _ in range(start // 10):
            await asyncio.sleep(0)
        await cluster.reload("unload")
        await sending
        await publisher.sync()

    await publisher.publish("a", b"126")
    assert await one.payloads(127) == numbers(0, 127)


async def test_requests_without_a_response_are_repeated_but_take_effect_once(cluster):
    front, watcher = await cluster.add(), await cluster.client()
    one = await cluster.client("", front)
    await watcher.publish("state", b"retained", qos=2, retain=True)
    await watcher.subscribe("a", qos=2)
    lose_responses(front)

    subscribing = asyncio.create_task(one.subscribe("state", qos=2))
    await eventually(lambda: len(coordinator(cluster)._delivery.consumers) == 2)
    one.start_publishing("a", b"at most once", 0)
    packet_id = one.start_publishing("a", b"exactly once", 2)
    assert await watcher.payloads(2) == [b"at most once", b"exactly once"]
    await cluster.reload("abandon")

    assert await subscribing == [2]
    assert await one.response(Event.PUBREC, packet_id) == [0]
    await one.publish("a", b"end")
    await one.publish("state", b"end")
    assert await watcher.payloads() == [b"end"]
    assert await one.payloads(2) == [b"retained", b"end"]


async def test_a_connect_without_a_response_finds_no_session_that_it_created(cluster):
    watcher, front = await watching(cluster), await cluster.add()
    await cluster.client("", front)
    lose_responses(front)
    will = Will(WILLS, b"new")
    connecting = asyncio.create_task(cluster.client("new", front, will=will, **PERSISTENT))
    await eventually(lambda: coordinator(cluster).connections == 3)
    await watcher.sync()

    await cluster.reload("abandon")

    assert not (await connecting).session_present
    assert not await wills_of(watcher)


async def test_what_clients_do_while_there_is_no_owner_takes_effect(cluster):
    watcher = await watching(cluster)
    polite, lost = [await cluster.client(x, will=Will(WILLS, x.encode())) for x in ("a", "b")]
    gate = without_owner(cluster.nodes[0])
    await cluster.reload("abandon")
    await eventually(lambda: not link(cluster.nodes[0]).is_open)

    polite.start_publishing(WILLS, b"last words", 0)
    polite.writer.write(packet(0xE0, b""))
    await polite.closed()
    lost.drop()
    gate.set()

    assert sorted(await watcher.payloads(2)) == [b"b", b"last words"]
    assert not await wills_of(watcher)
    await eventually(lambda: len(link(cluster.nodes[0])._connections) == 1)


async def test_a_goodbye_that_waits_for_an_owner_is_not_overtaken_by_the_return(cluster):
    watcher, first = await watching(cluster), await cluster.client("a", will=Will(WILLS, b"a"))
    gate = without_owner(node := cluster.nodes[0])
    await cluster.reload("abandon")
    await eventually(lambda: not link(node).is_open)
    first.writer.write(packet(0xE0, b""))
    await first.closed()
    connecting = asyncio.create_task(cluster.client("a"))
    await eventually(lambda: link(node).has_new_clients)

    gate.set()

    await connecting
    assert not await wills_of(watcher)


async def test_an_abandoned_connect_does_not_take_over_later(cluster):
    front, watcher = await cluster.add(), await watching(cluster)
    await cluster.client("", front)
    gate = without_owner(front)
    await cluster.reload("abandon")
    await eventually(lambda: not link(front).is_open)
    first = await cluster.client(None, front)
    first.writer.write(first.connect_packet("a"))
    await eventually(lambda: link(front).has_new_clients)

    first.drop()
    await eventually(lambda: not link(front).has_new_clients)
    second = await cluster.client("a", will=Will(WILLS, b"a"))
    gate.set()
    await cluster.client("", front)

    await second.sync()
    assert not await wills_of(watcher)


@pytest.mark.parametrize("how", ["crash", "stop", "drain"])
async def test_only_a_client_that_does_not_return_has_its_will_published(cluster, how):
    watcher, front = await watching(cluster), await cluster.add()
    back, _ = [await cluster.client(x, front, will=Will(WILLS, x.encode())) for x in ("a", "b")]

    if how == "drain":
        await (await cluster.sdk()).admin.brokers.drain("b1")
    else:
        await (crash(front) if how == "crash" else front.stop())
        front.stop = lambda: asyncio.sleep(0)

    assert await back.closed() == (0x9C if how == "drain" else 0x8B)
    await cluster.client("a", will=Will(WILLS, b"a"))
    await eventually(lambda: coordinator(cluster)._delivery.suspended)
    assert not await wills_of(watcher)
    for timer in [*coordinator(cluster).clients._timers.values()]:
        timer._run()
    assert await wills_of(watcher) == [b"b"]


@HOW
async def test_the_next_owner_publishes_each_will_once(empty_cluster, how):
    cluster = empty_cluster
    owner = await cluster.add(mqtt=MqttLimits(reconnect_timeout_s=0.1))
    await (await cluster.client("watcher", **PERSISTENT)).subscribe(WILLS)
    await cluster.client("a", will=Will(WILLS, b"a"))
    await cluster.client("b", will=Will(WILLS, b"delayed", 600), **PERSISTENT)
    without_owner(owner)
    await cluster.reload(how)
    await eventually(lambda: not link(owner).is_open)
    link(owner).close()

    watcher = await cluster.client("watcher", **PERSISTENT)
    assert await watcher.payloads() == [b"a"]
    await watcher.disconnect()
    await cluster.reload(how)

    assert not await wills_of(await cluster.client("watcher", **PERSISTENT))


async def test_a_goodbye_that_is_slower_than_the_return_discards_the_will(cluster, monkeypatch):
    monkeypatch.setattr("broker.features.mqtt.clients.TAKEOVER_TIMEOUT_S", 600)
    watcher, front = await watching(cluster), await cluster.add()
    first = await cluster.client("a", front, will=Will(WILLS, b"first"))
    flush, link(front)._flush = link(front)._flush, lambda: None
    first.writer.write(packet(0xE0, b""))
    await first.closed()
    connecting = asyncio.create_task(cluster.client("a", will=Will(WILLS, b"second")))
    await eventually(lambda: coordinator(cluster).clients._successors)

    flush()
    link(front)._flush = flush
    second = await connecting
    assert not await wills_of(watcher)

    await cluster.client("a", front)
    assert await second.closed() == 0x8E
    assert await wills_of(watcher) == [b"second"]


async def test_a_connection_that_was_taken_over_meanwhile_is_not_resumed(cluster):
    await cluster.client()
    first = await cluster.client("a", front := await cluster.add())
    gate = without_owner(front)
    await cluster.reload("abandon")
    second = await cluster.client("a")

    gate.set()

    assert await first.closed() == 0x8E
    await second.sync()


async def test_connections_end_when_no_owner_is_found_in_time(cluster):
    one = await cluster.client()
    without_owner(cluster.nodes[0])
    link(cluster.nodes[0])._timeout_s = 0.01

    await cluster.reload("abandon")

    assert await one.closed() == 0x8B
    assert "mqtt.login_timeout_s" in one.properties["reason_string"]


async def test_a_deletion_during_a_hand_off_is_not_reported_as_done_without_effect(cluster):
    await cluster.client()
    topic, broker = cluster.topic, cluster.owner.broker
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def hand_off() -> None:
        has_begun.set()
        await may_end.wait()

    coordinator(cluster).hand_off = hand_off
    unloading = asyncio.create_task(broker.unload(topic))
    await has_begun.wait()
    try:
        with pytest.raises(NotOwner):
            await broker.parts.topic_lifecycle._end(topic, TopicNotFound)
    finally:
        may_end.set()
        await unloading
