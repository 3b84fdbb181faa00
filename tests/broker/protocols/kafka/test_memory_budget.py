"""Kafka's requests and responses draw on the broker's memory budget."""

import asyncio

from broker.protocols.kafka import connection
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka import wire
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

VALUE = bytes(100_000)


async def test_a_fetch_gets_one_batch_while_deliveries_have_no_room(node, raw):
    deliveries = node.broker.memory.deliveries
    for _ in range(3):
        await raw.produce("t", batch(VALUE))

    with deliveries.holding("public", deliveries.max_bytes):
        assert [*wire.values_in((await raw.fetch("t", 0)).records)] == [0]

    assert [*wire.values_in((await raw.fetch("t", 0)).records)] == [0, 1, 2]
    await eventually(lambda: not deliveries.taken_bytes)


async def test_only_a_large_produce_request_waits_before_it_is_read(node, raw):
    requests = node.broker.memory.kafka
    with requests.holding("public", requests.max_bytes):
        await raw.produce("t", batch(b"small"))
        producing = asyncio.ensure_future(raw.produce("t", batch(VALUE)))
        await eventually(lambda: requests.has_waiters)

    assert (await producing).base_offset == 1
    await eventually(lambda: not requests.taken_bytes)


async def test_a_client_that_stalls_inside_a_request_does_not_keep_others_waiting(
    node, raw, monkeypatch
):
    monkeypatch.setattr(connection, "STALL_TIMEOUT_S", 0.01)
    requests = node.broker.memory.kafka
    requests.max_bytes = requests.min_bytes = len(VALUE)
    request = wire.produce("t", batch(VALUE))
    frame = wire.request_frame(wire.header_for(request), request)
    async with connected(node.kafka_address) as stalled:
        stalled.writer.write(frame[:100])
        await eventually(lambda: requests.taken_bytes)
        await asyncio.sleep(0.05)
        assert requests.taken_bytes, "it may take its time while nobody waits"

        assert (await raw.produce("t", batch(VALUE))).base_offset == 0

    await eventually(lambda: not requests.taken_bytes)


async def test_a_partition_that_a_full_response_left_out_is_not_taken_for_idle(node, raw):
    deliveries = node.broker.memory.deliveries
    await raw.create("wide", 2)
    await raw.call(wire.fetch("wide", [0, 0]))
    for index in (0, 1):
        await raw.produce("wide", batch(VALUE), index)

    with deliveries.holding("public", deliveries.max_bytes):
        for offsets, expected in ([0, 0], [True, False]), ([1, 0], [False, True]):
            results = (await raw.call(wire.fetch("wide", offsets))).topics[0].partitions
            assert [bool(result.records) for result in results] == expected


async def test_refused_requests_return_their_memory(node, raw):
    assert (await raw.produce("t", batch(VALUE)[:-1] + b"x")).error
    assert (await raw.produce("t", batch(VALUE), index=7)).error

    await eventually(lambda: not any(node.broker.memory.used_bytes().values()))
