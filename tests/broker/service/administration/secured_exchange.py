"""Fixtures with an exchange on brokers with access control."""

import pytest

from tests.broker.access.guarded import access, client, prepare

IN = {"namespace": "shop/sales"}


@pytest.fixture
async def nodes(made):
    async with made.broker("b1", access=access(), amqp_port=0) as first:
        await prepare(first)
        async with made.broker("b2", access=access()) as second:
            yield first, second


@pytest.fixture
async def boss(nodes):
    async with client(nodes[0], "boss") as one:
        await one.admin.exchanges.create("x", "topic", **IN)
        await one.admin.queues.create("a/b", **IN)
        await one.admin.exchanges.bind("x", "a/b", "order.*", **IN)
        yield one
