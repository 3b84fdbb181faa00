"""Messages that arrive together have the same outcomes as those that arrive one by one."""

import pytest

from broker.features.queues.routing.message import Message, properties_of
from broker.features.queues.routing.table import encode_table
from broker.protocols.amqp import methods
from broker.protocols.amqp.methods import Method, peek_acks, peek_publishes
from tests.broker.access.conftest import made
from tests.broker.protocols.amqp.raw import FRAME_BYTES, Closed, connected

__all__ = ["made"]

PLAIN = properties_of({})


def frames(key: str, body: bytes, properties=PLAIN, exchange: str = "") -> bytes:
    method = methods.method_frame(1, Method.BASIC_PUBLISH, 0, exchange, key, False, False)
    message = Message(exchange, key, properties, body)
    return method + b"".join(methods.content_frames(1, message, FRAME_BYTES))


def peeked(data: bytes, max_frame_bytes: int = 4_096, max_messages: int = 9) -> list[bytes]:
    found = peek_publishes(bytearray(data), max_frame_bytes, max_messages)
    return [body for *_, body in found.messages] if found else []


def test_only_complete_messages_within_the_limits_are_taken():
    one = frames("q", b"body")

    for size in range(3 * len(one) + 1):
        assert peeked((3 * one)[:size]) == [b"body"] * (size // len(one))
    assert peeked(3 * one, max_messages=2) == [b"body"] * 2
    assert peeked(one + frames("other", b"body") + one) == [b"body"]
    routed = [frames(key, key.encode(), exchange=to) for to, key in ("ea", "eb", "fc")]
    assert peeked(b"".join(routed)) == [b"a", b"b"]
    assert peeked(one + frames("q", bytes(101)), max_frame_bytes=100) == [b"body"]
    assert peeked(one + frames("q", b"x", properties_of({"a": "b" * 99})), 100) == [b"body"]


def test_a_message_with_damaged_framing_is_not_taken():
    one = frames("q", b"body")
    header_at = one.index(methods.FRAME_END) + 1
    body_at = one.index(methods.FRAME_END, header_at) + 1
    starts = (0, header_at, body_at)
    places = [at + offset for at in starts for offset in range(7)]
    places += header_at - 1, body_at - 1, len(one) - 1, header_at + 8, header_at + 18

    for at in places:
        damaged = one[:at] + bytes([one[at] ^ 1]) + one[at + 1 :]
        assert peeked(damaged + one) == []
        assert peeked(one + damaged + one) == [b"body"]


def ack(tag: int, multiple: bool = False, channel: int = 1) -> bytes:
    return methods.method_frame(channel, Method.BASIC_ACK, tag, multiple)


def test_only_complete_acknowledgements_of_channels_are_taken():
    fields = [(1, 10, 0), (0x0A0A, (1 << 40) + 3, 1), (256, 0, 1)]
    data = b"".join(ack(tag, multiple, channel) for channel, tag, multiple in fields)

    for size in range(len(data) + 1):
        assert peek_acks(bytearray(data[:size]), 9) == fields[: size // len(ack(1))]
    assert peek_acks(bytearray(data), 2) == fields[:2]
    assert peek_acks(bytearray(ack(1, channel=0) + data), 9) == []
    for at in (0, *range(3, 11), 20):
        damaged = bytearray(ack(1) + data)
        damaged[21 + at] ^= 1
        assert peek_acks(damaged, 9) == [(1, 1, 0)]


async def test_the_acknowledgements_of_a_burst_count_up_to_an_unknown_tag(made):
    async with made.broker("b1", amqp_port=0) as node, connected(node.amqp_address) as raw:
        await raw.declare("q")
        await raw.publish("q", *(b"%d" % tag for tag in range(1, 7)))
        await raw.consume("q")
        await raw.receive(6)

        raw.writer.write(ack(4) + ack(2, multiple=True) + ack(4) + ack(5))

        with pytest.raises(Closed, match=r"406 .*unknown delivery tag 4"):
            await raw.response()
        await raw.open_channel()
        await raw.consume("q")
        assert await raw.bodies(3) == [b"3", b"5", b"6"]


async def test_each_message_of_a_burst_has_its_own_outcome(made):
    async with made.broker("b1", amqp_port=0) as node, connected(node.amqp_address) as raw:

        async def burst(*messages: bytes) -> list[int]:
            before = raw.published
            raw.writer.write(b"".join(messages))
            raw.published += len(messages)
            return [tag - before for tag in await raw.confirmed()]

        await raw.declare("short", max_length=150, overflow="reject-publish")
        for name in "ab":
            await raw.declare(name)
            arguments = encode_table({"to": name})
            await raw.call(Method.QUEUE_BIND, 0, name, "amq.match", "", False, arguments)
        await raw.publish("short", b"first")

        assert await burst(*[frames("short", bytes(1_000))] * 200) == [*range(150, 201)]
        assert await raw.count("short") == 150

        routed = [frames("", x.encode(), properties_of({"to": x}), "amq.match") for x in "abca"]
        assert not await burst(*routed)
        assert (await raw.drained("a"), await raw.drained("b")) == ([b"a", b"a"], [b"b"])

        for name in "ab":
            await raw.bind(name, "amq.direct", name)
        await raw.bind("short", "amq.direct", "s")
        keyed = [frames(key, b"%d" % at, exchange="amq.direct") for at, key in enumerate("aasbsa")]
        assert await burst(*keyed) == [3, 5]
        assert (await raw.drained("a"), await raw.drained("b")) == ([b"0", b"1", b"5"], [b"3"])

        hidden = properties_of({"BCC": ["a"]})
        assert not await burst(frames("a", b"1"), frames("a", b"2", hidden))
        assert [(await raw.get("a")).message.properties.headers for _ in "12"] == [{}, {}]

        invalid = PLAIN._replace(encoded=b"\x01\x00\x01x")  # its expiration is no number
        with pytest.raises(Closed, match=r"406 .*expiration"):
            await burst(frames("a", b"1"), frames("a", b"2", invalid), frames("a", b"3"))
        await raw.open_channel()
        await raw.publish("a", b"4")
        assert await raw.drained("a") == [b"1", b"4"]
