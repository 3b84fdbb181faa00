"""The codec, and connections that misbehave or have to wait."""

import asyncio
from random import Random

import pika.data
import pytest

from broker.features.queues.routing.message import Message, properties_of
from broker.features.queues.routing.table import decode_table, encode_table
from broker.protocols.amqp import methods
from broker.protocols.amqp.methods import Method
from broker.settings import AmqpLimits
from magnetar import Client
from tests.broker.access.conftest import made
from tests.broker.protocols.amqp.fuzz import fuzz, random_table, random_values
from tests.broker.protocols.amqp.raw import WAIT_S, Closed, connected

__all__ = ["made"]


@pytest.fixture
async def node(made):
    limits = AmqpLimits(pending_bytes=1 << 20)
    async with made.broker("b1", amqp_port=0, amqp=limits) as running:
        yield running


@pytest.mark.parametrize("seed", range(5))
def test_methods_and_tables_decode_to_what_was_encoded(seed):
    random = Random(seed)
    for method in Method:
        values = random_values(random, method)
        assert methods.decode_method(methods.method_frame(1, method, *values)[7:-1]) == (
            method,
            values,
        )
        table = random_table(random)
        assert decode_table(encode_table(table)) == table


def test_pika_encodes_tables_that_decode_to_the_same():
    table = {"a": [1, -(2**40), "é", None, True], "b": {"c": b"\xff"}}
    pika.data.encode_table(parts := [], table)

    assert decode_table(b"".join(parts)[4:]) == table


async def test_damaged_frames_close_only_their_connection():
    await fuzz(range(25))


async def test_another_protocol_is_told_the_version(node):
    reader, writer = await asyncio.open_connection(node.amqp_address.host, node.amqp_address.port)
    writer.write(b"GET / HTTP/1.1\r\n\r\n")

    assert await reader.read() == methods.PROTOCOL_HEADER
    writer.close()


async def test_immediate_is_refused_with_the_text_that_clients_compare(node):
    async with connected(node.amqp_address) as raw:
        raw.send(Method.BASIC_PUBLISH, 0, "", "q", False, True)
        with pytest.raises(Closed, match=r"540.*NOT_IMPLEMENTED - immediate=true\W*$"):
            await raw.response()


async def test_sizes_are_refused_before_the_content_arrives(node):
    async with connected(node.amqp_address) as raw:
        raw.send(Method.BASIC_PUBLISH, 0, "", "q", False, False)
        raw.writer.write(methods.frame(methods.HEADER, 1, b"\0\x3c\0\0" + b"\x7f" * 8 + b"\0\0"))
        with pytest.raises(Closed, match=r"406.*too large"):
            await raw.response()
        raw.writer.write(methods.FRAME_HEADER.pack(methods.BODY, 1, 1 << 31))
        with pytest.raises(Closed, match="501"):
            await raw.response()


@pytest.mark.extended
async def test_a_silent_client_is_disconnected(node):
    async with connected(node.amqp_address, heartbeat_s=1) as raw:
        received = await asyncio.wait_for(raw.reader.read(), WAIT_S)

    assert received.startswith(methods.HEARTBEAT_FRAME)


async def test_a_publisher_is_told_that_it_is_blocked_by_a_quota(node, monkeypatch):
    monkeypatch.setattr("broker.protocols.amqp.publishing.BLOCKED_AFTER_S", 0.05)
    async with connected(node.amqp_address) as raw, connected(node.amqp_address) as worker:
        await raw.declare("q")
        async with Client(f"magnetar://{node.address}") as sdk:
            await sdk.admin.policies.set({"backlog_quota_bytes": 100_000}, topic="q")
        raw.start_publishing("q", *[bytes(100_000)] * 40)
        await raw.until(lambda: Method.CONNECTION_BLOCKED in raw.notices)

        await worker.consume("q", no_ack=True)
        refused, _ = await asyncio.gather(raw.confirmed(), worker.receive(40))
        assert not refused and raw.notices[-1] is Method.CONNECTION_UNBLOCKED


async def test_a_client_that_was_disconnected_for_an_error_finds_its_exclusive_queue_gone(node):
    async with connected(node.amqp_address) as raw:
        await raw.declare("mine", exclusive=True)
        with pytest.raises(Closed, match="540"):
            await raw.call(Method.BASIC_PUBLISH, 0, "", "mine", False, True)

        topology = node.broker.exchanges.router.follower("public/default").current
        assert topology.active("mine") is None


@pytest.mark.parametrize("flag", [False, True])
def test_the_fast_paths_of_the_codec_agree_with_the_general_one(flag):
    message, tag = Message("x", "kö", properties_of({}), b""), (1 << 40) + 3
    general = methods.method_frame(7, Method.BASIC_DELIVER, "c", tag, flag, "x", "kö")
    content = b"".join(methods.content_frames(7, message, 4_096))
    assert methods.delivery_frames(7, "c", tag, [message], [flag], 4_096) == general + content
    sent = (Method.BASIC_ACK, [tag, flag]), (Method.BASIC_PUBLISH, [0, "x", "kö", flag, False])
    for method, values in sent:
        payload = methods.method_frame(7, method, *values)[7:-1]
        assert methods.decode_method(payload) == (method, values)
