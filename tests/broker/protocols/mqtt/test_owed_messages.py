"""Retention keeps only the messages that sessions are owed, and they get all of them (T10)."""

import pytest

from broker.features.mqtt.feature import Mqtt
from broker.settings import MqttLimits
from broker.topic.retention import owed_copies, owed_keeper
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.offline_sessions import NO_RETENTION, TELEMETRY, Fleet, offline
from tests.broker.protocols.mqtt.raw import PERSISTENT
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def fleet(empty_cluster, monkeypatch):
    monkeypatch.setattr(owed_keeper, "PAUSE_FACTOR", 0)
    monkeypatch.setattr(owed_keeper, "WAIT_S", 60)
    await empty_cluster.add(mqtt=MqttLimits(queued_per_session=2))
    await offline(empty_cluster, "lamp", "lamp")
    made = Fleet(empty_cluster, (await empty_cluster.sdk()).admin)
    await made.set(**NO_RETENTION)
    return made


def numbers(count: int) -> list[bytes]:
    return [b"%d" % one for one in range(count)]


async def test_sessions_and_groups_get_their_messages_after_the_log_is_deleted(fleet, monkeypatch):
    monkeypatch.setattr(owed_copies, "READ_ENTRIES", 2)
    monkeypatch.setattr(owed_copies, "COPY_BYTES", 1)
    await offline(fleet.cluster, "lock", "lock")
    await offline(fleet.cluster, "worker", "$share/g/jobs")
    for part in (numbers(8)[:5], numbers(8)[5:]):
        await fleet.publish("lamp", *part)
        await fleet.publish("lamp", b"not for an offline session", qos=0)
        await fleet.publish("jobs", *part)
        await fleet.maintain()
    await fleet.publish("lock", b"open")

    assert await fleet.maintain() == [17]
    stats = await fleet.admin.topics.stats(TOPIC)
    assert (stats.mqtt.slowest_session, stats.mqtt.backlog_messages) == ("lamp", 8)
    [copy] = [x for x in (await fleet.admin.topics.why_space(TOPIC)).ledgers if x.use == "owed"]
    assert copy.size_bytes < len(TELEMETRY) and "'lamp' needs" in copy.held_by[0].text
    await fleet.cluster.reload("crash")
    assert await fleet.rest_of("lamp", "lamp") == numbers(8)
    assert await fleet.rest_of("worker", "jobs") == numbers(8)
    assert await fleet.maintain() == [1]
    assert await fleet.rest_of("lock", "lock") == [b"open"]
    assert await fleet.maintain() == []


async def test_a_message_in_flight_outlasts_its_expiry_and_others_do_not(fleet, monkeypatch):
    lamp = await fleet.cluster.client("lamp", receive_maximum=1, **PERSISTENT)
    await fleet.publish("lamp", *numbers(5), message_expiry=60)
    await fleet.publish("lamp", b"kept")
    await lamp.peek()
    await lamp.disconnect()
    assert await fleet.maintain() == [6]
    clock = type(fleet.cluster.topic.features.get(Mqtt)._context.clock)
    later_ms = fleet.cluster.topic.log.append_time_ms + 2 * owed_keeper.EXPIRY_CHECK_MS
    monkeypatch.setattr(clock, "wall_ms", lambda _self: later_ms)

    assert await fleet.maintain() == [2]
    assert await fleet.rest_of("lamp", "lamp") == [b"0", b"kept"]


async def test_the_quota_counts_only_what_is_owed(fleet):
    await fleet.set(retention_bytes=-1, backlog_quota_bytes=25_000)
    await fleet.set(backlog_quota_policy="producer_reject")
    client = await fleet.cluster.client()

    async def reason_after_maintenance():
        await fleet.cluster.topic.maintain()
        return await client.publish("telemetry", TELEMETRY)

    await fleet.publish("lamp", b"on")
    assert [await reason_after_maintenance() for _ in range(6)] == [0] * 6
    await client.publish("lamp", TELEMETRY * 3)
    await eventually(reason_after_maintenance, 0x97)
    await (await fleet.cluster.client("lamp", **PERSISTENT)).receive(2)
    await eventually(reason_after_maintenance, 0)


async def test_eviction_drops_only_the_oldest_owed_messages(fleet):
    sent = [one * 10_000 for one in numbers(5)]
    await fleet.publish("lamp", *sent)
    await fleet.maintain()

    await fleet.set(backlog_quota_bytes=25_000, backlog_quota_policy="evict_oldest")

    await eventually(fleet.maintain, [2])
    assert await fleet.rest_of("lamp", "lamp") == sent[3:]


async def test_the_age_of_a_copied_message_counts(fleet):
    await fleet.publish("lamp", b"on")
    stored_ms = fleet.cluster.topic.log.append_time_ms
    await fleet.maintain()

    [hold] = (await fleet.admin.topics.stats(TOPIC)).holds

    assert hold.backlog_messages == 1 and 0 < hold.oldest_backlog_ms <= stored_ms


async def test_a_truncation_deletes_the_copies(fleet):
    await fleet.publish("lamp", *numbers(4))
    await fleet.maintain()

    await fleet.admin.topics.truncate(TOPIC)

    assert not fleet.cluster.topic.owed.runs.state.ledgers
    assert await fleet.rest_of("lamp", "lamp") == []


async def test_erasure_reaches_the_copies(fleet):
    await offline(fleet.cluster, "lock", "lock")
    await fleet.set(compaction_threshold_bytes=1 << 30)
    await fleet.publish("lamp", b"secret", b"new")
    await fleet.publish("lock", b"open")
    await fleet.admin.topics.compact(TOPIC)
    await eventually(lambda: not fleet.cluster.topic.compactor.is_running)
    assert await fleet.maintain() == [3]

    await fleet.set(compaction_max_lag_ms=3_600_000)

    await fleet.cluster.topic.compactor.maintain()
    assert await fleet.rest_of("lamp", "lamp") == [b"new"]
    await fleet.cluster.topic.maintain()
    assert [one.messages for one in fleet.cluster.topic.owed.runs.state.runs] == [1]


async def test_erasing_copies_that_compaction_has_not_seen_is_reported(fleet, caplog):
    await fleet.publish("lamp", b"secret")
    await fleet.publish("lamp", b"deleted", qos=0)  # nobody is owed it, so no trace of it remains
    assert await fleet.maintain() == [1]
    await fleet.set(compaction_max_lag_ms=3_600_000)
    await fleet.publish("other", b"1")

    await fleet.admin.topics.compact(TOPIC)
    await eventually(lambda: not fleet.cluster.topic.compactor.is_running)

    assert await fleet.rest_of("lamp", "lamp") == []
    assert caplog.text.count("has erased the messages before 4 that offline clients") == 1


async def test_the_log_stays_while_the_copy_cannot_be_written(fleet, monkeypatch):
    async def refuse(*_arguments):
        raise TimeoutError

    monkeypatch.setattr(owed_copies, "write_run", refuse)
    await fleet.publish("lamp", b"on")
    await fleet.cluster.topic.log.managed.roll()

    await fleet.cluster.topic.maintain()

    assert not fleet.cluster.topic.owed.runs.state.ledgers
    await fleet.cluster.reload("crash")
    assert await fleet.rest_of("lamp", "lamp") == [b"on"]
