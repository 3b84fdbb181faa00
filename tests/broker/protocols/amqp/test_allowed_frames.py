"""Frames around a login and a close. The client of all tests checks the state of each channel."""

import asyncio
from contextlib import closing

import pytest

from broker.features.queues.routing.table import encode_table
from broker.protocols.amqp import methods
from broker.protocols.amqp.methods import Method
from tests.broker.protocols.amqp.brokers import cluster, raw, short_leases
from tests.broker.protocols.amqp.raw import CAPABILITIES, Closed, Raw
from tests.support.waiting import eventually

__all__ = ["cluster", "raw", "short_leases"]


async def unopened(node) -> Raw:
    return Raw(*await asyncio.open_connection(node.amqp_address.host, node.amqp_address.port))


async def test_a_request_gets_no_response_after_its_channel_has_failed(cluster, raw):
    await raw.publish("q", b"a")
    await raw.call(Method.CHANNEL_CLOSE, 200, "", 0, 0)
    await raw.call(Method.CHANNEL_OPEN, "")
    await (await cluster.sdk()).admin.topics.terminate("q")

    raw.start_publishing("q", b"refused")
    with pytest.raises(Closed, match="406"):
        await raw.count("q")

    await raw.open_channel()
    assert await raw.count("q") == 1


async def test_a_stopping_broker_sends_nothing_before_the_protocol_header(cluster):
    client = await unopened(node := await cluster.add())
    with closing(client.writer):
        connections = node._handlers[-1].connections
        await eventually(lambda: any(one._limit for one in connections))

        next(iter(connections)).close()

        assert await client.reader.read(1) == b""


@pytest.mark.parametrize("is_announced", [True, False])
async def test_only_a_client_that_asks_for_it_is_told_of_a_failed_login(cluster, is_announced):
    client = await unopened(await cluster.add())
    with closing(client.writer):
        client.writer.write(methods.PROTOCOL_HEADER)
        await client.response()
        about = encode_table(CAPABILITIES if is_announced else {})

        with pytest.raises(Closed if is_announced else asyncio.IncompleteReadError):
            await client.call(Method.CONNECTION_START_OK, about, "UNKNOWN", b"", "en_US")
