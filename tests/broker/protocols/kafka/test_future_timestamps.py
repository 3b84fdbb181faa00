"""Retention keeps a record until its timestamp has expired too."""

import pytest

from broker.protocols.kafka.messages import topics
from tenants.timestamps import max_ahead_ms
from tests.sim.kafka import wire
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

MINUTE_MS = 60_000
PARTITION = "f-partition-0"
MAX_AHEAD = "message.timestamp.after.max.ms"
EXPIRING = {"retention.ms": str(MINUTE_MS), "segment.ms": "1000"}


@pytest.fixture
def start_after(node, raw, sdk, loaded, monkeypatch):
    """Returns a function that moves the clock, reloads the topic, and returns its start offset."""
    clock = type(node.broker.clock)
    wall_ms, ahead_ms = clock.wall_ms, [0]
    monkeypatch.setattr(clock, "wall_ms", lambda self: wall_ms(self) + ahead_ms[0])

    async def move(minutes: int) -> int:
        await sdk.admin.topics.unload("f")
        await raw.offset("f", -2)
        ahead_ms[0] = minutes * MINUTE_MS
        for _ in range(3):
            await (topic := loaded(PARTITION)).retention.apply()
            await eventually(lambda one=topic: not one.compactor.is_running)
        return (await raw.offset("f", -2)).offset

    return move


async def produce(node, raw, sdk, *batches: dict[bytes, int]) -> None:
    """Store each batch in a ledger of its own. It has keys with the minutes that they are ahead."""
    now_ms = node.broker.clock.wall_ms()
    for one in batches:
        records = [(now_ms + ahead * MINUTE_MS, key, b"v", ()) for key, ahead in one.items()]
        assert not (await raw.produce("f", wire.batch(*records))).error
        await sdk.admin.topics.unload("f")


@pytest.mark.parametrize(("limit_minutes", "end_minutes"), [(None, 62), (600, 302)])
async def test_a_timestamp_counts_up_to_the_topics_limit(
    node, raw, sdk, start_after, limit_minutes, end_minutes
):
    limit = (
        {"message.timestamp.after.max.ms": str(limit_minutes * MINUTE_MS)} if limit_minutes else {}
    )
    await raw.create("f", configs=EXPIRING | limit)
    await produce(node, raw, sdk, {b"a": -500}, {b"b": 30}, {b"c": 300}, {b"d": 0})

    minutes = 0, 2, 32, end_minutes - 2, end_minutes
    assert [await start_after(one) for one in minutes] == [0, 1, 2, 2, 4]


async def test_a_compacted_record_is_kept_too(node, raw, sdk, loaded, start_after):
    await raw.create("f", configs=EXPIRING | {"cleanup.policy": "compact,delete"})
    await produce(node, raw, sdk, {b"a": 0}, {b"replaced": 0, b"b": 30}, {b"replaced": 0})
    await sdk.admin.topics.compact("f")
    await eventually(lambda: loaded(PARTITION).log.compacted_run is not None)

    assert [await start_after(one) for one in (2, 29, 32)] == [1, 1, 4]


async def test_the_size_limit_deletes_it_all_the_same(node, raw, sdk, start_after):
    await raw.create("f", configs=EXPIRING | {"retention.bytes": "1"})
    await produce(node, raw, sdk, {b"a": 30}, {b"b": 30})

    assert await start_after(2) == 1


async def limit_to(raw, topic, minutes: int) -> None:
    change = topics.ConfigChange(MAX_AHEAD, 0, str(minutes * MINUTE_MS))
    request = topics.IncrementalAlterConfigsRequest([topics.ConfigChanges(2, "f", [change])])
    assert not (await raw.call(request)).resources[0].error
    await eventually(lambda: max_ahead_ms(topic.policies) == minutes * MINUTE_MS)


@pytest.mark.parametrize("remedy", ["lower the limit", "delete the record"])
async def test_a_wrong_timestamp_stops_counting_without_a_reload(
    node, raw, sdk, loaded, start_after, remedy
):
    await raw.create("f", configs=EXPIRING | {MAX_AHEAD: str(600 * MINUTE_MS)})
    now_ms = node.broker.clock.wall_ms()
    await raw.produce("f", wire.batch((now_ms + 300 * MINUTE_MS, None, b"wrong", ())))
    await produce(node, raw, sdk, {b"a": 0}, {b"b": 0})
    assert await start_after(10) == 0

    if remedy == "lower the limit":
        await limit_to(raw, loaded(PARTITION), 5)
    else:
        await raw.trim("f", 1)
    await loaded(PARTITION).retention.apply()

    assert (await raw.offset("f", -2)).offset == 3


async def test_a_wrong_timestamp_that_is_deleted_does_not_keep_the_rest_of_its_batch(
    node, raw, sdk, start_after
):
    await raw.create("f", configs=EXPIRING)
    await produce(node, raw, sdk, {b"wrong": 30, b"a": 0}, {b"b": 0})

    await raw.trim("f", 1)

    assert await start_after(10) == 3
