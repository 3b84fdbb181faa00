"""A small Produce request that is handled as it is read keeps its order, checks and limits."""

import gc

import pytest

from broker.protocols.kafka.connection import KafkaConnection
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.produce import Batch, ProduceHandler
from tests.broker.protocols.kafka.raw import RawClient, connected
from tests.sim.kafka import wire
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually


def numbered(sequence: int, producer_id: int = 9) -> bytes:
    value = b"%d/%d" % (producer_id, sequence)
    return batch(value, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)


class Pipeline:
    """Gives a connection's handler one request per turn, which a socket does not guarantee."""

    raw: RawClient
    connection: KafkaConnection

    def __init__(self) -> None:
        self.at_once = 0
        self.is_reading = False

    async def produce(self, *contents: bytes) -> list[tuple[int, int]]:
        """Pass all requests before any is stored. Return the error and the offset of each."""
        requests = [wire.produce("t", content) for content in contents]
        header = wire.header_for(requests[0])
        self.is_reading = True
        for request in requests:
            self.connection.data_received(wire.request_frame(header, request))
            self.connection._turn._begin()
        self.is_reading = False
        responses = [wire.parse_response(header, await self.raw.frame()) for _ in requests]
        results = [response.topics[0].partitions[0] for response in responses]
        return [(result.error, result.base_offset) for result in results]


@pytest.fixture
async def pipeline(node, raw, monkeypatch):
    """A connection whose producer 9 has stored its sequence number 0 in `t`."""
    made = Pipeline()
    connection_made, begin = KafkaConnection.connection_made, ProduceHandler.begin

    def remember(connection, transport):
        made.connection = connection
        connection_made(connection, transport)

    def count(producers, request):
        pending = begin(producers, request)
        made.at_once += made.is_reading and not pending.unsubmitted
        return pending

    monkeypatch.setattr(KafkaConnection, "connection_made", remember)
    monkeypatch.setattr(ProduceHandler, "begin", count)
    async with connected(node.kafka_address) as made.raw:
        assert not (await made.raw.produce("t", numbered(0))).error
        yield made


async def test_batches_that_are_resent_in_flight_get_their_first_offsets(pipeline, raw):
    results = await pipeline.produce(*[numbered(sequence) for sequence in (1, 2, 1, 2, 0, 3)])

    assert results == [(0, offset) for offset in (1, 2, 1, 2, 0, 3)]
    assert pipeline.at_once == 6
    assert await raw.values("t") == {0: b"9/0", 1: b"9/1", 2: b"9/2", 3: b"9/3"}


async def test_a_damaged_batch_is_answered_in_turn_and_no_later_one_overtakes_it(pipeline):
    damaged = numbered(2)[:-2] + b"?\0"

    results = await pipeline.produce(numbered(1), damaged, numbered(3), numbered(2), numbered(3))

    refusals = [(KafkaCode.CORRUPT_MESSAGE, -1), (KafkaCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)]
    assert results == [(0, 1), *refusals, (0, 2), (0, 3)]
    assert pipeline.at_once == 5


async def test_a_request_does_not_overtake_one_that_must_open_its_producer(pipeline, raw):
    results = await pipeline.produce(numbered(1), numbered(0, producer_id=8), numbered(2))

    assert results == [(0, 1), (0, 2), (0, 3)]
    assert pipeline.at_once == 1
    assert await raw.values("t", 1) == {1: b"9/1", 2: b"8/0", 3: b"9/2"}


async def test_requests_beyond_the_limit_of_a_connection_wait_and_are_answered(pipeline, node):
    limit = node.broker.settings.kafka.max_requests
    sequences = range(1, limit + 4)

    results = await pipeline.produce(*map(numbered, sequences))

    assert results == [(0, sequence) for sequence in sequences]
    assert pipeline.at_once == limit


@pytest.mark.parametrize("acks", [-1, 0])
async def test_a_stored_request_is_freed_without_the_garbage_collector(pipeline, loaded, acks):
    gc.collect(0)
    gc.disable()
    try:
        for sequence in (1, 2, 3):
            pipeline.raw.send(wire.produce("t", numbered(sequence), acks=acks))
            if acks:
                await pipeline.raw.receive()
        await eventually(lambda: loaded().log.end_ordinal == 4)
        await pipeline.raw.metadata("t")

        assert not [one for one in gc.get_objects(generation=0) if type(one) is Batch]
    finally:
        gc.enable()


async def test_a_request_that_must_wait_is_dropped_if_its_client_has_disconnected(pipeline, loaded):
    request = wire.produce("t", numbered(0, producer_id=8))

    pipeline.connection.data_received(wire.request_frame(wire.header_for(request), request))
    pipeline.connection._turn._begin()
    pipeline.connection.connection_lost(None)

    await eventually(lambda: not loaded().publishing.producers)
    assert loaded().log.next_ordinal == 1
