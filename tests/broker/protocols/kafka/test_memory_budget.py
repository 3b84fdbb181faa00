"""Kafka's requests and responses draw on the broker's memory budget."""

import asyncio

from tests.ledger.cluster import until
from tests.sim.kafka import wire
from tests.sim.kafka.wire import batch

VALUE = bytes(100_000)


async def test_a_fetch_gets_one_batch_while_deliveries_have_no_room(node, raw):
    deliveries = node.broker.memory.deliveries
    for _ in range(3):
        await raw.produce("t", batch(VALUE))

    with deliveries.holding("public", deliveries.max_bytes):
        assert [*wire.values_in((await raw.fetch("t", 0)).records)] == [0]

    assert [*wire.values_in((await raw.fetch("t", 0)).records)] == [0, 1, 2]
    await until(lambda: not deliveries.taken_bytes)


async def test_only_a_large_produce_request_waits_before_it_is_read(node, raw):
    requests = node.broker.memory.kafka
    with requests.holding("public", requests.max_bytes):
        await raw.produce("t", batch(b"small"))
        producing = asyncio.ensure_future(raw.produce("t", batch(VALUE)))
        await until(lambda: requests.has_waiters)

    assert (await producing).base_offset == 1
    await until(lambda: not requests.taken_bytes)
