"""An owner at another broker sees the same events as one in the client's own process."""

import pytest

from broker.features.mqtt import events_pb2 as pb
from broker.features.mqtt.events import Event, decode_events, encode_events

NUMBERS = {"connection": 1, "packet_id": 2, "credit_bytes": 3, "request": 4, "delivery": 5}
MESSAGE = pb.Message(topic="a/b", payload=b"on", qos=2, user_properties=["x", "y"])
EVERYTHING = pb.Event(
    kind=Event.CONNECT,
    **NUMBERS,
    reason=0x80,
    problem="refused",
    message=MESSAGE,
    is_duplicate=True,
    identifiers=b"1234",
    filters=[pb.Filter(filter="a/#", qos=1)],
    connect=pb.Connect(client_id="c"),
    session_present=True,
    expiry_s=7,
    unacknowledged=[8, 9],
    is_resumable=True,
    may_return=True,
)


def test_the_example_has_every_field():
    assert len(EVERYTHING.ListFields()) == len(pb.Event.DESCRIPTOR.fields)


@pytest.mark.parametrize(
    "event",
    [
        EVERYTHING,
        pb.Event(kind=Event.PUBLISH, **NUMBERS, message=MESSAGE, identifiers=b"1234"),
        pb.Event(kind=Event.PUBREC, **NUMBERS, reason=0x97, problem="full"),
        pb.Event(kind=Event.PUBREL, **NUMBERS, is_duplicate=True),
        pb.Event(kind=Event.CREDIT, reason=0x95),
        pb.Event(kind=Event.DISCONNECT),
        pb.Event(kind=Event.DISCONNECT, expiry_s=0),
    ],
)
def test_an_event_survives_its_encoding(event):
    data = pb.Events(events=[event]).SerializeToString()

    assert [*pb.Events.FromString(encode_events(decode_events(data))).events] == [event]
