"""Records near the limits of a topic and of a request."""

import pytest

from broker.protocols.kafka.apis import PRODUCE, SIZE
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import records, topics
from broker.settings import KafkaLimits
from tenants.policies import MIB
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka import wire

pytestmark = pytest.mark.extended

MAX_BYTES = "max.message.bytes"
TOPIC_RESOURCE = 2


async def reported_limit(raw) -> int:
    request = topics.DescribeConfigsRequest(
        [topics.WantedConfigs(TOPIC_RESOURCE, "t", [MAX_BYTES])]
    )
    return int((await raw.call(request)).resources[0].configs[0].value)


async def test_the_limit_is_reported_and_a_batch_of_that_size_is_stored(made):
    value = bytes(20 * MIB)
    async with made.broker("b1", **KAFKA) as node, connected(node.kafka_address) as raw:
        created = await raw.create("t", configs={MAX_BYTES: str(10**9)})
        assert (MAX_BYTES, str(await reported_limit(raw))) in [
            (one.name, one.value) for one in created.configs
        ]

        limit = await reported_limit(raw)
        largest = bytes(limit - (len(wire.batch(value)) - len(value)))
        assert len(largest) > len(value) and len(batch := wire.batch(largest)) == limit
        assert (await raw.produce("t", batch)).base_offset == 0
        for above in (largest + b"x", bytes(33 * MIB)):
            assert (await raw.produce("t", wire.batch(above))).error == KafkaCode.MESSAGE_TOO_LARGE
        assert await raw.values("t") == {0: largest}


@pytest.mark.parametrize("size_bytes", [100, 5_000])
async def test_a_small_limit_is_exact(made, size_bytes):
    async with made.broker("b1", **KAFKA) as node, connected(node.kafka_address) as raw:
        limit = len(batch := wire.batch(bytes(size_bytes)))
        assert not (await raw.create("t", configs={MAX_BYTES: str(limit)})).error

        assert await reported_limit(raw) == limit
        assert not (await raw.produce("t", batch)).error
        above = wire.batch(bytes(size_bytes + 1))
        assert (await raw.produce("t", above)).error == KafkaCode.MESSAGE_TOO_LARGE


@pytest.fixture
async def narrow(made):
    """A connection whose requests may have 1 MiB, and a topic `t` with four partitions."""
    async with (
        made.broker("b1", kafka=KafkaLimits(max_request_bytes=MIB), **KAFKA) as node,
        connected(node.kafka_address) as client,
    ):
        assert not (await client.create("t", 4)).error
        yield client


@pytest.mark.parametrize("version", [PRODUCE.min_version, 3, 8, PRODUCE.max_version])
async def test_each_batch_of_an_oversized_request_gets_its_own_result(narrow, version):
    values = [bytes(2 * MIB), b"a" * (MIB // 2), b"b" * (MIB // 2), b"c"]
    parts = [records.ProducePartition(x, wire.batch(value)) for x, value in enumerate(values)]

    response = await narrow.call(
        records.ProduceRequest(topics=[records.ProduceTopic("t", parts)]), version
    )

    errors = [one.error for one in response.topics[0].partitions]
    assert errors == [
        KafkaCode.MESSAGE_TOO_LARGE,
        KafkaCode.NONE,
        KafkaCode.REQUEST_TIMED_OUT,
        KafkaCode.NONE,
    ]
    assert await narrow.values("t") == {}
    assert (await narrow.produce("t", wire.batch(values[2]), 2)).base_offset == 0


async def test_an_idempotent_producer_cannot_pass_a_skipped_batch(narrow):
    def batch(value: bytes, sequence: int) -> bytes:
        return wire.batch(value, producer_id=7, producer_epoch=0, base_sequence=sequence)

    assert (
        await narrow.produce("t", batch(bytes(2 * MIB), 0))
    ).error == KafkaCode.MESSAGE_TOO_LARGE

    assert (
        await narrow.produce("t", batch(b"x", 1))
    ).error == KafkaCode.OUT_OF_ORDER_SEQUENCE_NUMBER


async def test_an_oversized_request_that_ends_early_closes_the_connection(narrow):
    parts = [records.ProducePartition(x, wire.batch(bytes(x * 2 * MIB))) for x in range(2)]
    request = records.ProduceRequest(topics=[records.ProduceTopic("t", parts)])
    frame = wire.request_frame(wire.header_for(request, None), request)[SIZE.size : -100]

    narrow.writer.write(SIZE.pack(len(frame)) + frame)

    with pytest.raises(ConnectionError):
        await narrow.frame()
