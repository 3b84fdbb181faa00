"""What installations of Mosquitto rely on: many subscriptions, bridges and topic aliases."""

import pytest

from broker.api.refusal import Refusal
from broker.features.mqtt.events import Event
from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.links.linked_connection import LinkedConnection
from broker.protocols.mqtt.aliases import MAX_ALIASED_CHARACTERS
from broker.protocols.mqtt.connection import MAX_PENDING_BYTES
from broker.protocols.mqtt.fields import PacketReader, binary
from broker.protocols.mqtt.packets import MAX_FILTERS, Codec
from broker.settings import MqttLimits
from tests.broker.protocols.mqtt.raw import PERSISTENT, Raw, read_properties
from tests.support.waiting import eventually


class NotIterable(dict):
    def __iter__(self):
        raise AssertionError("a delivery reads all subscriptions of its session")

    values = items = keys = __iter__


def codec_for(limits: MqttLimits | None = None, **properties) -> Codec:
    codec = Codec(limits or MqttLimits())
    codec.decode_connect(Raw(None, None).connect_packet("c", **properties)[2:])
    return codec


def sent(codec: Codec, topic: str, payload: bytes = b"") -> tuple[str, int | None] | None:
    """Return the topic and the alias of a PUBLISH, or None if it is too large to be sent."""
    packet = codec.encode(Event(Event.PUBLISH, message=Message(topic=topic, payload=payload)))
    data = PacketReader(packet[1:])
    data.varint()
    fits = len(packet) <= codec.max_packet_bytes
    return (data.text(), read_properties(data).get("topic_alias")) if fits else None


@pytest.mark.extended
async def test_ten_thousand_subscriptions_fit_into_a_packet_and_no_delivery_reads_them(cluster):
    hub, device = await cluster.client("hub", **PERSISTENT), await cluster.client()
    filters = ["$share/g/jobs", *(f"state/{number}" for number in range(10_000))]
    assert await hub.subscribe(*filters, qos=0) == [0] * 10_000 + [0x97]
    coordinator = cluster.topic.features.get(Mqtt).coordinator
    session = coordinator._store.by_client["hub"]
    session.subscriptions = NotIterable(session.subscriptions)

    await device.publish("state/9998", *[b""] * 1_100, qos=0)  # more than its queue takes
    await device.publish("jobs", b"job")

    assert sorted(await hub.payloads(1_101)) == [b""] * 1_100 + [b"job"]
    session.subscriptions = dict(dict.items(session.subscriptions))


@pytest.mark.extended
def test_the_filters_of_a_packet_are_bounded_unless_the_setting_allows_more():
    body = b"\0\1\0" + (binary(b"a") + b"\0") * (MAX_FILTERS + 1)

    with pytest.raises(Refusal, match=r"mqtt\.max_subscriptions"):
        codec_for().decode(0x82, body)
    assert codec_for(MqttLimits(max_subscriptions=MAX_FILTERS + 1)).decode(0x82, body).filters


async def test_a_bridge_gets_retain_flags_and_not_its_own_messages(cluster):
    device = await cluster.client()
    for version in (3, 4):
        bridge = await cluster.client("edge", version=version, is_bridge=True)
        assert await bridge.subscribe(f"{version}/#", "$share/g/other") == [1, 1]

        await bridge.publish(f"{version}/up", b"own")
        await device.publish(f"{version}/down", b"21", retain=True)

        assert [(one.payload, one.retain) for one in await bridge.receive()] == [(b"21", True)]


async def test_aliases_last_as_long_as_their_connection(cluster):
    options = {"topic_alias_maximum": 2, **PERSISTENT}
    reader, writer = await cluster.client("reader", **options), await cluster.client()
    assert writer.properties["topic_alias_maximum"] == 10
    await reader.subscribe("#")
    for topic in ("first", "", "second", ""):
        assert await writer.publish(topic, b"", topic_alias=10) == 0
    expected = [("first", 1), ("", 1), ("second", 2), ("", 2)]

    for is_duplicate in (False, True):
        found = [await reader.peek() for _ in expected]
        assert [(one.topic, one.properties["topic_alias"]) for one in found] == expected
        assert {one.is_duplicate for one in found} == {is_duplicate}
        reader = await cluster.client("reader", **options)

    for topic, alias, reason in [("a", 0, 0x94), ("a", 11, 0x94), ("", 10, 0x82)]:
        (writer := await cluster.client()).start_publishing(topic, b"", topic_alias=alias)
        assert await writer.closed() == reason


async def test_an_alias_counts_with_the_size_of_its_topic(cluster, monkeypatch):
    writer, topic, sizes = await cluster.client(), "x" * 60_000, []
    await writer.publish(topic, b"", topic_alias=1)
    submit = LinkedConnection.submit

    def measured(connection, event):
        sizes.append(sum(one.message.ByteSize() for one in connection._requests.values()))
        return submit(connection, event)

    monkeypatch.setattr(LinkedConnection, "submit", measured)
    for _ in range(60):
        writer.start_publishing("", b"", qos=0, topic_alias=1)
    await writer.disconnect()

    await eventually(lambda: cluster.topic.log.end_ordinal, 61)
    assert max(sizes) <= 2 * MAX_PENDING_BYTES + len(topic)


async def test_the_log_names_the_limit_that_refuses_a_subscription(empty_cluster, caplog):
    await empty_cluster.add(mqtt=MqttLimits(max_subscriptions=1, max_sessions=2))
    hub, worker = await empty_cluster.client("hub", version=4), await empty_cluster.client("worker")

    assert await hub.subscribe("a", "b", "c") == [1, 0x80, 0x80]
    assert await worker.subscribe("$share/g/a") == [0x97]

    first, second = (one for one in caplog.messages if "cannot subscribe" in one)
    assert "'hub'" in first and "mqtt.max_subscriptions" in first
    assert "'worker'" in second and "mqtt.max_sessions" in second


def test_a_new_topic_takes_the_least_recently_used_alias():
    codec = codec_for(MqttLimits(max_topic_aliases=2), topic_alias_maximum=100)
    long = "x" * (MAX_ALIASED_CHARACTERS + 1)

    found = [sent(codec, one) for one in ("aaaa", "bbbb", "aaaa", "cccc", "bbbb", "cccc", long)]

    assert found == [
        *[("aaaa", 1), ("bbbb", 2), ("", 1), ("cccc", 2), ("bbbb", 1), ("", 2)],
        (long, None),
    ]
    assert sent(codec_for(), "aaaa") == ("aaaa", None)
    assert (
        sent(codec_for(MqttLimits(max_topic_aliases=0), topic_alias_maximum=1), "aaaa")[1] is None
    )


def test_an_alias_neither_makes_a_packet_too_large_nor_is_defined_by_a_skipped_one():
    codec = codec_for(topic_alias_maximum=1, maximum_packet_size=20)

    found = [sent(codec, "topic", bytes(size)) for size in (11, 10, 7, 12)]

    assert found == [None, ("topic", None), ("topic", 1), ("", 1)]
