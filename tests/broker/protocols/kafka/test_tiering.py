"""Kafka's configs and offsets of tiered storage."""

import pytest

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.fetch import EARLIEST, EARLIEST_LOCAL, FIRST_PENDING_UPLOAD, LAST_TIERED
from broker.protocols.kafka.messages import inspection
from broker.protocols.kafka.tiering import COPY_DISABLE, DELETE_ON_DISABLE, ENABLE
from tests.broker.offloading import OFFLOAD_LIMITS, offloaded
from tests.broker.protocols.kafka.admin_requests import alter, configs_of
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.memory_objects import MemoryObjects
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

ON = {ENABLE: "true"}
NAMES = ("offload_threshold_ms", "offload_threshold_bytes", "offload_deletion_lag_ms")
LOCAL_MS, LOCAL_BYTES = "local.retention.ms", "local.retention.bytes"


@pytest.fixture
async def node(made):
    options = {"object_store": MemoryObjects(), "offload": OFFLOAD_LIMITS, **KAFKA}
    async with made.broker("b1", **options) as running:
        yield running


async def policies_of(sdk, topic: str = "t") -> tuple:
    return tuple(map((await sdk.admin.policies.get(topic=topic)).get, NAMES))


async def test_the_configs_set_the_policies_and_are_read_back(raw, sdk):
    for number, (configs, policies) in enumerate(
        [
            (ON, (0, -1, -1)),
            (ON | {"remote.copy.lag.ms": "9"}, (9, -1, -1)),
            (ON | {LOCAL_MS: "1000"}, (1000, -1, 0)),
            (ON | {LOCAL_MS: "-1", LOCAL_BYTES: "0", "retention.ms": "-1"}, (-1, 0, 0)),
            (ON | {COPY_DISABLE: "true"}, (-1, -1, -1)),
            ({ENABLE: "false"}, (-1, -1, None)),
            ({LOCAL_MS: "1000"}, (None, None, None)),
        ]
    ):
        name = f"t{number}"
        assert not (await raw.create(name, configs=configs)).error
        assert await policies_of(sdk, name) == policies
        described = await configs_of(raw, name)
        assert {x: value for x, (value, source) in described.items() if source == 1} == configs
        assert described[LOCAL_BYTES][0] == configs.get(LOCAL_BYTES, "-2")


async def test_what_kafka_refuses_is_refused(made, raw, sdk):
    for configs in (
        {"cleanup.policy": "compact,delete"},
        {LOCAL_MS: "2", "retention.ms": "1"},
        {LOCAL_MS: "-1"},
        {LOCAL_MS: str(8 * 86_400_000)},
        {LOCAL_BYTES: "2", "retention.bytes": "1"},
        {LOCAL_MS: "1", COPY_DISABLE: "true"},
        {LOCAL_MS: "1", "remote.copy.lag.ms": "2"},
    ):
        assert (await raw.create("new", configs=ON | configs)).error == KafkaCode.INVALID_CONFIG
    async with made.broker("b2", **KAFKA) as other, connected(other.kafka_address) as there:
        assert "--object-store" in (await there.create("new", configs=ON)).message

    assert not await alter(raw, ENABLE, "true") + await alter(raw, LOCAL_MS, "5000")
    for change in ("retention.ms", "1"), ("cleanup.policy", "compact"), (ENABLE, "false"):
        assert await alter(raw, *change) == KafkaCode.INVALID_CONFIG
    assert await policies_of(sdk) == (5000, -1, 0)
    assert not await alter(raw, DELETE_ON_DISABLE, "true") + await alter(raw, ENABLE, None, 1)
    assert await policies_of(sdk) == (None, None, None)


async def test_the_policies_of_an_operator_are_reported_and_can_be_changed(raw, sdk):
    await sdk.admin.policies.set({NAMES[0]: 7, NAMES[2]: 3}, namespace="public/default")
    described = await configs_of(raw)
    assert (described[ENABLE], described[LOCAL_MS]) == (("true", 5), ("10", 5))

    assert not await alter(raw, LOCAL_MS, "99")
    assert await policies_of(sdk) == (99, -1, 0)

    await sdk.admin.policies.set({NAMES[0]: -1}, topic="t")
    described = await configs_of(raw)
    assert (described[ENABLE], described[LOCAL_MS]) == (("false", 5), ("-2", 5))


async def test_offsets_and_sizes_follow_the_tiers(raw, sdk, loaded):
    async def offsets() -> list[int]:
        await offloaded(loaded())
        kinds = EARLIEST, EARLIEST_LOCAL, LAST_TIERED, FIRST_PENDING_UPLOAD
        return [(await raw.offset("t", one)).offset for one in kinds]

    async def local_bytes() -> int:
        response = await raw.call(inspection.DescribeLogDirsRequest(None))
        return response.directories[0].topics[0].partitions[0].size_bytes

    await raw.produce("t", batch(b"a", b"b"))
    await loaded().log.managed.roll()
    await raw.produce("t", batch(b"c", b"d"))
    before_bytes = await local_bytes()
    assert await offsets() == [0, 0, -1, -1]

    assert not await alter(raw, ENABLE, "true")
    await eventually(lambda: loaded().policies.offloads)
    assert (await offsets(), await local_bytes()) == ([0, 0, 1, 2], before_bytes)

    assert not await alter(raw, LOCAL_MS, "0")
    await eventually(lambda: loaded().policies.offload_deletion_lag_ms, 0)
    assert (await offsets(), await local_bytes()) == ([0, 2, 1, 2], before_bytes // 2)
    assert [*(await raw.values("t")).values()] == [b"a", b"b", b"c", b"d"]

    assert not await alter(raw, DELETE_ON_DISABLE, "true")
    assert await alter(raw, ENABLE, "false") == KafkaCode.INVALID_CONFIG
    await raw.trim("t", 3)
    assert (await offsets())[:2] == [3, 3]
    assert not await alter(raw, ENABLE, "false")
