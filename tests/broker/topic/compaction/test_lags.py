"""Compaction by age, the minimum lag, and compaction combined with retention."""

from unittest.mock import AsyncMock, patch

import pytest

from magnetar import ConsumerType, InitialPosition
from magnetar.errors import MessageNotFound
from metadata.compaction import NOT_COMPACTED
from metadata.topics import TopicRepository
from tests.broker.topic.compaction.compacted import (
    compact,
    owned,
    publish,
    read_all,
    set_policies,
    shown,
)
from tests.broker.topic.compaction.maintained import backlog, settle
from tests.client.resizing.keyed import TOPIC, consumed
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

MINUTE_MS = 60_000
EXPIRING = {"retention_deletes_compacted": True, "compaction_threshold_bytes": 1 << 40}


@pytest.fixture
def wait(cluster, monkeypatch):
    """Returns a function that moves the brokers' wall clock by some minutes."""
    clock = type(cluster.nodes[0].broker.clock)
    wall_ms, ahead_ms = clock.wall_ms, [0]
    monkeypatch.setattr(clock, "wall_ms", lambda self: wall_ms(self) + ahead_ms[0])

    def move(minutes: float) -> None:
        ahead_ms[0] += int(minutes * MINUTE_MS)

    return move


async def create(cluster, **policies) -> None:
    await cluster.create(0)
    await set_policies(cluster, **policies)


@pytest.mark.parametrize("kind", [ConsumerType.Exclusive, ConsumerType.KeyShared])
async def test_after_the_lag_nobody_can_read_a_deleted_value(cluster, wait, kind):
    admin = cluster.client.admin
    await cluster.create(0, "s")
    await set_policies(cluster, compaction_max_lag_ms=5 * MINUTE_MS, retention_minutes=-1)
    await publish(cluster, "ann=secret bob=1", "cid=secret", "ann= cid=2")
    secret, bob, *_ = await read_all(cluster)
    wait(4)
    await settle(cluster)
    assert len(await read_all(cluster, read_compacted=False)) == 5

    wait(1)
    await settle(cluster)
    await set_policies(cluster, compaction_max_lag_ms=0)  # what is gone stays gone
    await cluster.topics.unload(TOPIC)

    left = "bob=1 ann= cid=2"
    assert shown(await read_all(cluster)) == "bob=1 cid=2"
    assert shown(await read_all(cluster, read_compacted=False)) == left
    assert shown(await admin.subscriptions.peek(TOPIC, "s", 9)) == left
    assert shown([x async for page in admin.messages.search(TOPIC) for x in page.messages]) == left
    assert (await admin.messages.get(TOPIC, bob.message_id)).data == b"1"
    with pytest.raises(MessageNotFound, match="compaction has removed it"):
        await admin.messages.get(TOPIC, secret.message_id)
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=kind)
    assert sorted(shown(await consumed(consumer, 3)).split()) == sorted(left.split())
    await eventually(lambda: backlog(cluster), 0)


async def test_a_stalled_consumer_does_not_get_what_was_read_ahead_for_it(cluster, wait):
    await create(cluster, compaction_max_lag_ms=MINUTE_MS, retention_minutes=-1)
    await publish(cluster, *(f"k{n}=1" for n in range(5)), "ann=secret", "ann=")
    await cluster.topics.unload(TOPIC)
    for node in cluster.nodes:
        await node.broker.parts.cache.evict_before(1 << 62)
    consumer = await cluster.client.subscribe(
        TOPIC, "s", initial_position=InitialPosition.Earliest, receiver_queue_size=1
    )
    await consumed(consumer, 1)
    wait(1)

    await settle(cluster)

    assert shown(await consumed(consumer, 5)) == "k1=1 k2=1 k3=1 k4=1 ann="


async def test_a_time_to_live_does_not_expire_the_rest_of_an_erased_batch(cluster, wait):
    await cluster.create(0, "s")
    await set_policies(cluster, compaction_max_lag_ms=1, message_ttl_ms=60 * MINUTE_MS)
    await publish(cluster, "a=1 b=1", "a=2")
    wait(1)

    await settle(cluster)

    assert shown(await consumed(await cluster.client.subscribe(TOPIC, "s"), 2)) == "b=1 a=2"


async def test_the_last_value_before_a_resize_is_erased_too(cluster, wait):
    await cluster.create(2)
    await set_policies(cluster, compaction_max_lag_ms=MINUTE_MS, retention_minutes=-1)
    await publish(cluster, " ".join(f"k{n}=secret" for n in range(20)))
    await cluster.resize(3)
    await cluster.resize(2)
    await publish(cluster, " ".join(f"k{n}=" for n in range(20)))
    wait(1)

    await settle(cluster)

    for read_compacted in (True, False):
        found = await read_all(cluster, read_compacted=read_compacted)
        assert len(found) == 20 and "secret" not in shown(found)


async def test_young_messages_are_spared_and_replace_nothing(cluster, wait):
    await create(cluster, compaction_min_lag_ms=10 * MINUTE_MS, compaction_threshold_bytes=1)
    await publish(cluster, "a=1 a=2")
    wait(6)
    await publish(cluster, "a=3", "a=4")
    await compact(cluster)
    assert shown(await read_all(cluster)) == "a=1 a=2 a=3 a=4"

    wait(5)
    await settle(cluster)
    assert shown(await read_all(cluster)) == "a=2 a=3 a=4"
    wait(5)
    await settle(cluster)
    assert shown(await read_all(cluster)) == "a=4"


async def test_a_request_keeps_the_values_that_are_still_too_young(cluster, wait):
    await cluster.create(0, "s")
    await set_policies(cluster, compaction_min_lag_ms=MINUTE_MS, max_ledger_entries=1)
    await publish(cluster, "a=1 a=2", "b=1", "c=1")

    await compact(cluster)
    await cluster.client.admin.subscriptions.clear_backlog(TOPIC, "s")
    await cluster.topics.unload(TOPIC)
    assert shown(await read_all(cluster)) == "a=1 a=2 b=1 c=1"
    await settle(cluster)
    assert shown(await read_all(cluster)) == "a=1 a=2 b=1 c=1"

    wait(1)
    await settle(cluster)
    assert shown(await read_all(cluster)) == "a=2 b=1 c=1"


async def test_young_messages_do_not_count_towards_the_threshold(cluster, wait):
    await create(cluster, compaction_min_lag_ms=MINUTE_MS, compaction_threshold_bytes=2_000)
    await publish(cluster, "a=1 a=2")
    wait(2)
    await publish(cluster, "b=" + "1" * 2_000)

    await settle(cluster)

    assert owned(cluster).log.compacted_run is None


async def test_retention_deletes_compacted_and_uncompacted_messages_oldest_first(cluster, wait):
    await create(cluster, retention_minutes=10, **EXPIRING)
    for batch in ("a=1 b=1", "c=1 a=2"):
        await publish(cluster, batch)
        await settle(cluster)
        wait(4)
    await compact(cluster)
    await publish(cluster, "c=2")

    for minutes, expected in [(1, "b=1 c=1 a=2 c=2"), (2.1, "c=1 a=2 c=2"), (4, "c=2"), (4, "")]:
        wait(minutes)
        await settle(cluster)
        assert shown(await read_all(cluster)) == expected
    assert owned(cluster).log.managed.record.compaction == NOT_COMPACTED


async def test_a_compaction_that_waits_for_its_lag_does_not_stop_retention(cluster, wait):
    await create(cluster, retention_minutes=10, compaction_min_lag_ms=60 * MINUTE_MS, **EXPIRING)
    await publish(cluster, "a=1")
    await cluster.topics.compact(TOPIC)
    await cluster.maintain()
    wait(11)
    await publish(cluster, "b=1")
    await cluster.maintain()
    wait(11)

    async def has_expired() -> bool:
        await cluster.maintain()
        return await read_all(cluster, read_compacted=False) == []

    await eventually(has_expired)
    await publish(cluster, "c=1 c=2")
    await set_policies(cluster, compaction_min_lag_ms=0)
    await compact(cluster)
    assert shown(await read_all(cluster)) == "c=2"


async def test_an_expired_update_takes_the_compacted_value_before_it_along(cluster, wait):
    await create(cluster, retention_minutes=10, **EXPIRING)
    await publish(cluster, "a=1")
    await compact(cluster)
    await publish(cluster, "a=2")
    wait(10.5)

    await cluster.maintain()

    assert await read_all(cluster) == []


async def test_a_subscription_keeps_its_compacted_backlog_beyond_the_retention(cluster, wait):
    await create(cluster, compaction_threshold_bytes=1)
    await publish(cluster, "a=1", "b=1", "c=1")
    await settle(cluster)
    options = {"read_compacted": True, "initial_position": InitialPosition.Earliest}
    consumer = await cluster.client.subscribe(TOPIC, "s", **options)
    await consumed(consumer, 1)
    await set_policies(cluster, retention_minutes=1, **EXPIRING)
    wait(60)

    await settle(cluster)

    assert shown(await read_all(cluster)) == "b=1 c=1"
    await cluster.client.admin.subscriptions.seek(TOPIC, "s", InitialPosition.Earliest)
    assert shown(await consumed(consumer, 2)) == "b=1 c=1"
    await eventually(lambda: backlog(cluster), 0)


async def test_a_size_limit_keeps_at_least_that_much_of_the_compacted_messages(cluster):
    await create(cluster, compaction_threshold_bytes=1)
    await publish(cluster, *(f"k{n}={'x' * 1_000}" for n in range(10)))
    await settle(cluster)
    await set_policies(cluster, retention_bytes=3_000, **EXPIRING)

    await settle(cluster)

    assert [one.partition_key for one in await read_all(cluster)] == ["k7", "k8", "k9"]


@pytest.mark.parametrize(
    "policies", [{"retention_minutes": 1}, {"retention_deletes_compacted": True}]
)
async def test_compacted_messages_stay_unless_both_policies_are_set(cluster, wait, policies):
    await create(cluster, compaction_threshold_bytes=1, **policies)
    await publish(cluster, "a=1")
    await settle(cluster)
    wait(60)

    await settle(cluster)

    assert shown(await read_all(cluster)) == "a=1"


async def test_the_lag_and_the_retention_reach_a_topic_that_is_not_loaded(cluster, wait):
    await create(cluster, compaction_max_lag_ms=5 * MINUTE_MS)
    await publish(cluster, "a=1 a=2")
    await settle(cluster)
    topics = TopicRepository(cluster.machine.store.open_session())

    async def scan() -> int:
        await cluster.topics.unload(TOPIC)
        before = sum(node.broker.topic_scanner.visits for node in cluster.nodes)
        for node in cluster.nodes:
            await node.broker.topic_scanner.scan()
        return sum(node.broker.topic_scanner.visits for node in cluster.nodes) - before

    await scan()  # without a retention, the first scan looks for ledgers to delete
    await settle(cluster)
    assert await scan() == 0
    wait(5)
    assert await scan() == 1
    await settle(cluster)
    record = await topics.peek(TOPIC)
    assert record.compaction.run.messages == 1 and not record.ledgers

    await set_policies(cluster, retention_minutes=60, retention_deletes_compacted=True)
    await settle(cluster)
    assert await scan() == 0
    wait(62)
    assert await scan() == 1
    await settle(cluster)
    assert (await topics.peek(TOPIC)).compaction == NOT_COMPACTED


async def test_the_dirty_share_starts_a_compaction_once_a_ledger_would_close(cluster, wait):
    await create(cluster, compaction_dirty_percent=50, max_ledger_age_ms=5 * MINUTE_MS)
    await publish(cluster, *(f"key{number}=1" for number in range(8)), "key0=2")

    async def count_after(minutes: int) -> int:
        wait(minutes)
        await settle(cluster)
        return len(await read_all(cluster))

    assert [await count_after(4), await count_after(1)] == [9, 8]
    await publish(cluster, "key1=2")
    assert await count_after(5) == 9  # a ninth is dirty
    # A periodic run in between would leave a rest that is too small for the next compaction.
    with patch.object(type(owned(cluster).compactor), "maintain", AsyncMock()):
        await publish(cluster, *(f"key2={number}" for number in range(20)))
    assert await count_after(0) == 8
