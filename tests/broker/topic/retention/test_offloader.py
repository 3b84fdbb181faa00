"""Which ledgers are offloaded, and that a faulty store costs no message."""

from dataclasses import replace

import pytest

from broker.api.requests import InitialPosition
from ledger.position import BEFORE_FIRST
from magnetar.errors import EntryUnknown, LedgerNotFound, NotSupported
from metadata import paths
from metadata.restorations import Restorations
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.object_store import ObjectStoreError, put_bytes
from tenants.policies import TopicPolicies
from tests.broker.offloading import (
    AT_ONCE,
    PAYLOADS,
    filled,
    moved_to_store,
    offloaded,
    tiers,
    with_store,
)
from tests.broker.world import TOPIC, Publisher, Subscriber, position_of, world
from tests.memory_objects import MemoryObjects, flipped
from tests.support.waiting import eventually

EARLIEST = InitialPosition.EARLIEST
HOUR_MS = 3_600_000
LATER = replace(AT_ONCE, offload_deletion_lag_ms=HOUR_MS)


@pytest.fixture
async def made():
    async with world() as one:
        yield one


async def read_all(node, name="s"):
    subscriber = await Subscriber.open(node, name, initial_position=EARLIEST)
    assert await subscriber.receive(len(PAYLOADS)) == PAYLOADS
    return subscriber


async def test_offloaded_ledgers_leave_the_bookies_and_read_the_same(made):
    node = await with_store(made)
    topic = await filled(node)
    before = await topic.log.read_bodies(BEFORE_FIRST, 100, 1 << 20)
    size_bytes = topic.log.managed.size_bytes

    assert tiers(await offloaded(topic)) == ["store"] * 3
    for info in topic.log.managed.record.ledgers:
        assert not await node.broker.ledgers.exists(info.ledger_id)
    after = []
    while more := await topic.log.read_bodies(
        after[-1].position if after else BEFORE_FIRST, 7, 500
    ):
        after += more
    assert after == before
    assert topic.log.managed.size_bytes == size_bytes
    await made.kill(node)
    await read_all(await with_store(made, name="b2"))


async def test_searches_find_the_same_entries_in_both_tiers(made):
    topic = await filled(await with_store(made))
    entries = await topic.log.read(BEFORE_FIRST, 100, 1 << 20)

    async def found():
        times = [one.append_time_ms + shift for one in entries for shift in (-1, 0, 1)]
        return [
            *[await topic.log.before_ordinal(ordinal) for ordinal in range(32)],
            *[await topic.log.before_time(time_ms) for time_ms in times],
        ]

    before = await found()
    await offloaded(topic)
    assert await found() == before


async def test_the_thresholds_choose_the_oldest_ledgers(made):
    node = await with_store(made, TopicPolicies())
    topic = await filled(node)
    assert tiers(await offloaded(topic)) == ["bookies"] * 3

    newest = topic.log.managed.record.ledgers[1:]
    topic.policies = TopicPolicies(offload_threshold_bytes=sum(one.size_bytes for one in newest))
    assert tiers(await offloaded(topic)) == ["both", "bookies", "bookies"]
    topic.policies = TopicPolicies(offload_threshold_ms=8_000)
    assert tiers(await offloaded(topic)) == ["both", "both", "bookies"]
    topic.policies = TopicPolicies()
    node.clock.wall_offset_ms += 4 * HOUR_MS
    assert tiers(await offloaded(topic)) == ["store", "store", "bookies"]


async def test_an_idle_open_ledger_is_offloaded_at_its_maximum_age(made):
    node = await with_store(made)
    await (await Publisher.open(node, "p")).publish(b"one")
    topic = await node.topic()
    assert tiers(await offloaded(topic)) == ["bookies"]
    node.clock.wall_offset_ms += AT_ONCE.max_ledger_age_ms
    assert tiers(await offloaded(topic)) == ["store"]


async def test_a_request_survives_its_broker(made):
    node = await with_store(made, TopicPolicies())
    topic = await filled(node)
    await (await Publisher.open(node, "q")).publish(b"in the open ledger")
    made.object_store.responding.clear()
    await topic.offloader.request()
    await made.kill(node)
    made.object_store.responding.set()

    topic = await (await with_store(made, TopicPolicies(), "b2")).topic()
    await eventually(lambda: not topic.log.managed.record.offload_below)
    assert tiers(topic) == ["both"] * 4


async def test_a_request_without_a_store_changes_nothing(made):
    topic = await filled(await made.broker(policies=AT_ONCE))
    before = topic.log.managed.record.ledgers
    with pytest.raises(NotSupported, match="--object-store"):
        await topic.offloader.request()
    assert (await offloaded(topic)).log.managed.record.ledgers == before


@pytest.mark.parametrize(
    "damage",
    [flipped, lambda data: flipped(data, -20), lambda data: data[:-1]],
    ids=["block", "index", "short"],
)
async def test_an_upload_that_is_stored_wrongly_is_repeated(made, damage):
    node = await with_store(made)
    store, topic = made.object_store, await filled(node)
    store.on_put = lambda key, data: damage(data) if "ledgers" in key else data
    await topic.maintain()
    await eventually(lambda: "wrong bytes" in topic.offloader.last_error)
    assert tiers(topic) == ["bookies"] * 3

    store.on_put = lambda key, data: data
    assert tiers(await offloaded(topic)) == ["store"] * 3
    await eventually(lambda: len(store.ledgers) == 3)
    assert not topic.offloader.last_error
    await read_all(node)


async def test_an_object_that_is_damaged_or_deleted_during_the_lag_is_uploaded_again(made):
    node = await with_store(made, LATER)
    store, topic = made.object_store, await offloaded(await filled(node))
    first, second, third = store.ledgers
    store.objects[first] = flipped(store.objects[first])
    del store.objects[second]

    node.clock.wall_offset_ms += HOUR_MS
    assert tiers(await offloaded(topic)) == ["both", "both", "store"]
    node.clock.wall_offset_ms += HOUR_MS
    assert tiers(await offloaded(topic)) == ["store"] * 3
    await eventually(lambda: {first, second, third} & {*store.ledgers} == {third})
    await read_all(node)


async def test_a_broker_with_another_store_offloads_nothing(made):
    node = await with_store(made, LATER)
    await offloaded(await filled(node))
    await made.stop(node)
    made.object_store = MemoryObjects()
    node = await with_store(made, name="b2")
    topic = await node.topic()
    await topic.maintain()

    await eventually(lambda: "same bucket or shared folder" in topic.offloader.last_error)
    assert (tiers(topic), made.object_store.objects) == (["both"] * 3, {})


async def test_a_copy_of_the_store_can_replace_it(made, tmp_path):
    node = await with_store(made)
    assert tiers(await offloaded(await filled(node))) == ["store"] * 3
    await made.kill(node)
    old, made.object_store = made.object_store, FolderStore(tmp_path)
    for key, content in old.objects.items():
        await put_bytes(made.object_store, key, content)
    old.down = True

    await read_all(await with_store(made, name="b2"))


async def test_only_a_missing_object_beside_the_marker_is_a_loss(made):
    node = await with_store(made, missing_object_s=60)
    store, topic = made.object_store, await offloaded(await filled(node))
    objects = dict(store.objects)

    async def read():
        return await topic.log.read(BEFORE_FIRST, 1, 1)

    for store.on_get in (lambda key, data: flipped(data, -20), lambda key, data: data[:-1]):
        with pytest.raises(EntryUnknown, match="wrong bytes"):
            await read()
    store.on_get = lambda key, data: data
    store.objects.clear()
    for _ in range(2):
        with pytest.raises(EntryUnknown, match="not the store"):
            await read()
        node.clock.ahead_s += 60
    store.objects.update({key: data for key, data in objects.items() if "marker" in key})
    with pytest.raises(EntryUnknown):
        await read()
    node.clock.ahead_s += 60
    with pytest.raises(LedgerNotFound, match="put the object back"):
        await read()
    store.objects.update(objects)
    await read_all(node)


async def test_two_brief_absences_of_an_object_are_no_loss(made):
    node = await with_store(made, missing_object_s=60)
    store, topic = made.object_store, await offloaded(await filled(node))
    key = store.ledgers[0]

    for _ in range(2):
        content = store.objects.pop(key)
        with pytest.raises(EntryUnknown):
            await topic.log.read(BEFORE_FIRST, 1, 1)
        store.objects[key] = content
        await node.broker.parts.offloading.store.probe_missing()
        node.clock.ahead_s += 60


async def test_the_sweep_deletes_a_marker_whose_put_was_reported_as_failed(made):
    node = await with_store(made)
    store = made.object_store

    def lose_response(key, content):
        store.objects[key], store.on_put = content, lambda key, content: content
        raise ObjectStoreError("the response was lost")

    store.on_put = lose_response
    await offloaded(await filled(node))
    assert len(store.objects) - len(store.ledgers) == 2

    assert await node.broker.parts.offloading.cleaner.sweep()
    assert len(store.objects) - len(store.ledgers) == 1
    await read_all(node)


@pytest.mark.parametrize("offload", [offloaded, moved_to_store])
async def test_a_topic_loads_and_serves_new_messages_while_the_store_is_down(made, offload):
    node = await with_store(made)
    await offload(await filled(node))
    await made.kill(node)
    made.object_store.down = True
    node = await with_store(made, name="b2")

    subscriber = await Subscriber.open(node)
    await (await Publisher.open(node, "p")).publish(b"new")
    assert await subscriber.receive(1) == [b"new"]


async def test_retention_and_deletion_leave_only_the_marker(made):
    node = await with_store(made)
    store, topic = made.object_store, await offloaded(await filled(node))
    subscriber = await read_all(node)
    store.down = True
    await subscriber.acknowledge(cumulative=position_of(subscriber.deliveries[9]))
    await topic.maintain()
    assert len(tiers(topic)) == 2
    store.down = False
    await eventually(lambda: len(store.ledgers) == 2)

    await topic.mark_deleted()
    await node.broker.parts.deletion.complete(TOPIC, topic.log.managed.owner)
    await eventually(lambda: len(store.objects) == 1)
    assert "marker" in next(iter(store.objects))


async def test_the_sweep_deletes_only_what_no_topic_can_name(made):
    node = await with_store(made)
    store, topic = made.object_store, await offloaded(await filled(node))
    await (await Publisher.open(node, "q")).publish(b"not offloaded yet")
    folder, _, _ = store.ledgers[0].rsplit("/", 2)
    in_progress = f"{folder}/{topic.log.last_position.ledger_id}/0-1"
    kept = sorted([*store.ledgers, in_progress])
    late = store.ledgers[0].rsplit("/", 1)[0] + "/0-2"
    of_no_log = f"{folder}/{topic.log.managed.record.state_ledgers[0]}/0-3"
    store.objects |= dict.fromkeys([in_progress, late, of_no_log], b"")
    cleaner = node.broker.parts.offloading.cleaner

    await node.session.create(paths.RUNNING_BACKUP, b"", ephemeral=True)
    assert not await cleaner.sweep()
    assert len(store.ledgers) == 6
    await node.session.delete(paths.RUNNING_BACKUP)
    assert await cleaner.sweep()
    assert store.ledgers == kept


async def test_a_restored_cluster_deletes_no_older_object(made):
    node = await with_store(made)
    store, topic = made.object_store, await offloaded(await filled(node))
    await Restorations(node.session).note_whole(node.clock.wall_ms())
    await topic.truncate()

    cleaner = node.broker.parts.offloading.cleaner
    assert await cleaner.delete_pending() and await cleaner.sweep()
    assert (tiers(topic), len(store.ledgers)) == ([], 3)


@pytest.mark.parametrize(
    ("threshold_ms", "lag_ms", "tier"),
    [(HOUR_MS, 0, "store"), (2 * HOUR_MS, 0, "bookies"), (0, 0, "store"), (0, -1, "bookies")],
)
async def test_a_quiet_topic_closes_its_ledger_at_the_threshold(made, threshold_ms, lag_ms, tier):
    policies = TopicPolicies(offload_threshold_ms=threshold_ms, offload_deletion_lag_ms=lag_ms)
    node = await with_store(made, policies)
    await Subscriber.open(node)
    await (await Publisher.open(node)).publish(b"the last message")
    node.clock.wall_offset_ms += HOUR_MS

    assert tiers(await offloaded(await node.topic())) == [tier]
