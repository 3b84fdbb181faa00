"""Rare packets. The client of all tests checks each one against the specification."""

import pytest

from broker.features.mqtt.events import Event
from broker.features.mqtt.reasons import ReasonCode
from broker.protocols.mqtt.packets import Codec
from broker.settings import MqttLimits
from tests.broker.protocols.mqtt.raw import Closed
from tests.broker.protocols.mqtt.specification import REASONS
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("kind", "at"),
    [(Event.CONNACK, 3), (Event.PUBACK, 4), (Event.PUBREC, 4), (Event.DISCONNECT, 2)],
)
def test_each_error_gets_a_code_that_its_packet_may_have(kind, at):
    codec = Codec(MqttLimits())
    codec.version = 5

    for reason in (one for one in ReasonCode if one >= 0x80):
        sent = codec.encode(Event(kind, 1, reason=reason))[at]

        assert sent in REASONS[kind] and sent >= 0x80
        assert sent == reason or reason not in REASONS[kind]


async def test_a_broker_that_stops_during_a_login_is_unavailable(cluster):
    await cluster.client("first")
    cluster.topic.write_state = lambda _record, _on_done: None
    connections = cluster.nodes[0]._handlers[-1].connections
    late = await cluster.client(None)
    late.writer.write(late.connect_packet("late", session_expiry=60))
    await eventually(lambda: any(one._logging_in for one in connections))

    for one in [*connections]:
        one.close()

    assert await late.closed() == ReasonCode.SERVER_UNAVAILABLE


async def test_a_login_whose_response_would_be_too_large_is_refused(cluster):
    first = await cluster.client("a")

    with pytest.raises(Closed) as refused:
        await cluster.client("a", maximum_packet_size=10)

    assert refused.value.reason == ReasonCode.PACKET_TOO_LARGE
    await first.sync()


async def test_a_request_whose_response_would_be_too_large_is_refused(cluster):
    small = await cluster.client("a", maximum_packet_size=20)
    assert await small.subscribe(*"a" * 15) == [1] * 15

    with pytest.raises(Closed) as refused:
        await small.subscribe(*"a" * 16)

    assert refused.value.reason == ReasonCode.PACKET_TOO_LARGE
