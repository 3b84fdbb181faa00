"""A backup is one moment of a running cluster, and restores into another."""

import asyncio

import pytest

from ledger.backup.participant import CutRequest, CutStep
from ledger.position import Position
from magnetar.errors import ConnectionFailed, ResourceExists, ResourceInUse
from metadata import paths
from metadata.backups import BackupState, unfinished_restore
from serverlib.runtime.object_store import ObjectStoreError
from tests.broker.backing_up import backed_up, broker, ended, restore
from tests.broker.backup_fixtures import EARLIEST, backlog, made, segments, target
from tests.broker.offloading import AT_ONCE, PAYLOADS, filled, offloaded, tiers
from tests.broker.world import TOPIC, Publisher, Subscriber, position_of, settle
from tests.memory_objects import MemoryObjects, flipped
from tests.support.waiting import eventually

__all__ = ["made", "target"]


async def test_a_restore_has_the_messages_ids_and_positions_of_the_moment(made, target):
    node = await broker(made)
    subscriber = await Subscriber.open(node)
    await filled(node)
    publisher = await Publisher.open(node, "q")
    last = await publisher.publish(b"in the open ledger")
    await subscriber.receive(31)
    await subscriber.acknowledge(cumulative=position_of(subscriber.deliveries[11]))

    result = await backed_up(node)
    await publisher.publish(b"too late")
    await subscriber.acknowledge(cumulative=position_of(subscriber.deliveries[20]))
    assert (result.state, result.error, result.topics) == (BackupState.COMPLETE, "", 1)
    await restore(target, made.object_store)

    copy = await target.broker()
    topic = await copy.topic()
    assert topic.log.last_position == Position(last.ledger_id, last.entry_id)
    assert topic.log.next_ordinal > 1 << 40
    assert await backlog(copy) == [*PAYLOADS[12:], b"in the open ledger"]


async def test_a_later_backup_uploads_only_new_entries(made, target):
    node = await broker(made)
    await filled(node)
    publisher = await Publisher.open(node, "q")
    await publisher.publish(b"one")
    first = await backed_up(node)
    assert (await backed_up(node)).uploaded_bytes == 0
    await publisher.publish(b"two")
    assert 0 < (await backed_up(node)).uploaded_bytes < first.uploaded_bytes / 10
    await restore(target, made.object_store)
    assert await backlog(await target.broker()) == [*PAYLOADS, b"one", b"two"]

    before = segments(made.object_store)
    assert (await backed_up(node, full=True, keep=1)).deleted_backups == 3
    assert not before & segments(made.object_store)


async def test_a_message_that_moves_between_two_brokers_is_in_one_of_the_topics(made, target):
    """The second broker pauses first, while a client moves messages to it from the first."""
    other = f"{TOPIC}-moved"
    first, second = await broker(made), await broker(made, "b2")
    await first.topic()
    await second.topic(other)
    await filled(first)
    subscriber = await Subscriber.open(first, initial_position=EARLIEST)
    publisher = await Publisher.open(second, topic=other)
    await subscriber.receive(30)

    async def move():
        for delivery, payload in zip(subscriber.deliveries, PAYLOADS, strict=True):
            await publisher.publish(payload)
            await subscriber.acknowledge(position_of(delivery))

    handle = first.broker.parts.cut_participant.handle

    async def late(request):
        if request.step is CutStep.PAUSE:
            await asyncio.wait([moving], timeout=0.05)
        return await handle(request)

    first.broker.parts.cut_participant.handle = late
    moving = asyncio.create_task(move())
    assert (await backed_up(second)).state is BackupState.COMPLETE
    await moving
    await restore(target, made.object_store)

    copy = await target.broker()
    left, moved = await backlog(copy), await backlog(copy, topic=other)
    assert left and {*left, *moved} == {*PAYLOADS}


async def test_a_backup_has_the_ledgers_and_topics_that_begin_just_before_its_pause(made, target):
    other = f"{TOPIC}-new"
    node = await broker(made)
    topic = await filled(node)
    handle = node.broker.parts.cut_participant.handle

    async def publish_first(request):
        if request.step is CutStep.PAUSE:
            await topic.log.managed.roll()
            await (await Publisher.open(node, "q")).publish(b"in a new ledger")
            await (await Publisher.open(node, "q", topic=other)).publish(b"in a new topic")
        return await handle(request)

    node.broker.parts.cut_participant.handle = publish_first
    assert (await backed_up(node)).state is BackupState.COMPLETE
    await restore(target, made.object_store)

    copy = await target.broker()
    assert await backlog(copy) == [*PAYLOADS, b"in a new ledger"]
    assert await backlog(copy, topic=other) == [b"in a new topic"]


async def test_the_open_ledgers_of_a_dead_broker_are_complete(made, target):
    node = await broker(made)
    publisher = await Publisher.open(node, "p")
    for payload in PAYLOADS[:3]:
        await publisher.publish(payload)
    await made.kill(node)

    assert (await backed_up(await broker(made, "b2"))).state is BackupState.COMPLETE
    await restore(target, made.object_store)
    assert await backlog(await target.broker()) == PAYLOADS[:3]


async def test_deletions_wait_for_the_end_of_a_backup(made, target):
    node = await broker(made)
    topic = await filled(node)
    ledger_ids = [one.ledger_id for one in topic.log.managed.record.ledgers]
    store = made.object_store
    store.on_put = lambda key, data: store.responding.clear() or data
    await node.broker.parts.backups.start()
    await eventually(lambda: not store.responding.is_set())
    with pytest.raises(ResourceInUse, match="another backup"):
        await node.broker.parts.backups.start()
    await topic.truncate()
    assert all([await node.broker.ledgers.exists(one) for one in ledger_ids])

    store.on_put = lambda key, data: data
    store.responding.set()
    assert (await ended(node)).state is BackupState.COMPLETE
    assert not any([await node.broker.ledgers.exists(one) for one in ledger_ids])
    await restore(target, store)
    assert await backlog(await target.broker()) == PAYLOADS


async def test_a_backup_that_loses_its_lock_or_its_broker_fails(made):
    node, other = await broker(made), await broker(made, "b2")
    await filled(node)
    store = made.object_store
    for stop in (lambda: node.session.delete(paths.RUNNING_BACKUP), lambda: made.kill(node)):
        store.on_put = lambda key, data: store.responding.clear() or data
        await node.broker.parts.backups.start(full=True)
        await eventually(lambda: not store.responding.is_set())
        await stop()
        store.on_put = lambda key, data: data
        store.responding.set()
        await eventually(lambda: not node.broker.parts.backups.tasks)

        result = await ended(other)
        assert result.state is BackupState.FAILED and "start the backup again" in result.error
        assert not (await other.broker.parts.backups.repository().list()).backups


async def test_a_pause_ends_by_itself_and_is_then_not_confirmed(made):
    node = await broker(made)
    publisher = await Publisher.open(node, "p")
    await publisher.publish(b"before")
    participant = node.broker.parts.cut_participant
    await participant.handle(CutRequest("c", CutStep.TRACK))
    await participant.handle(CutRequest("c", CutStep.PAUSE, 1, 60_000))
    publisher.session.publish(publisher.batch(b"during"))
    await settle()
    assert len(publisher.receipts) == 1
    await participant.handle(CutRequest("c", CutStep.RESUME, 1))
    await eventually(lambda: len(publisher.receipts) == 2)

    await participant.handle(CutRequest("c", CutStep.PAUSE, 2, 1))
    await publisher.publish(b"after")
    with pytest.raises(ConnectionFailed, match="ended early"):
        await participant.handle(CutRequest("c", CutStep.RESUME, 2))


async def test_a_lost_ledger_is_reported_and_keeps_the_older_backups(made):
    node = await broker(made)
    topic = await filled(node)
    await backed_up(node)
    await node.broker.ledgers.delete(topic.log.managed.record.ledgers[1].ledger_id)

    result = await backed_up(node, full=True, keep=1)
    assert (result.lost_ledgers, result.deleted_backups) == (1, 0)
    assert TOPIC in result.error


@pytest.mark.parametrize("has_store", [False, True])
async def test_offloaded_ledgers_are_restored_without_the_originals_objects(
    made, target, has_store
):
    node = await broker(made, policies=AT_ONCE)
    await offloaded(await filled(node))
    await backed_up(node)
    for key in made.object_store.ledgers:
        del made.object_store.objects[key]
    target.object_store = MemoryObjects() if has_store else None
    await restore(target, made.object_store)

    copy = await target.broker()
    assert tiers(await copy.topic()) == ["store" if has_store else "bookies"] * 3
    assert await backlog(copy) == PAYLOADS


async def test_a_restore_to_the_bookies_drops_the_pending_deletions_of_freed_ledgers(made, target):
    node = await broker(made, policies=AT_ONCE)
    log = (await offloaded(await filled(node))).log.managed
    await backed_up(node)
    assert log.record.ledgers[-1].ledger_id in log.record.doomed_ledgers
    await restore(target, made.object_store)

    copy = await target.broker()
    await (await copy.topic()).maintain()
    assert all([await copy.broker.ledgers.exists(one.ledger_id) for one in log.record.ledgers])


async def test_a_failed_restore_can_be_run_again_and_a_finished_one_cannot(made, target):
    node = await broker(made)
    await filled(node)
    await backed_up(node)
    store = made.object_store
    key = max(segments(store), key=lambda one: len(store.objects[one]))
    whole, store.objects[key] = store.objects[key], flipped(store.objects[key], 400)
    with pytest.raises(ObjectStoreError, match="wrong bytes"):
        await restore(target, store)
    assert await unfinished_restore(target.ground.session)

    store.objects[key] = whole
    await restore(target, store)
    with pytest.raises(ResourceExists, match="has topics"):
        await restore(target, store)
    assert await backlog(await target.broker()) == PAYLOADS
    with pytest.raises(ResourceInUse, match="brokers are running"):
        await restore(target, store)


async def test_a_restored_topic_with_an_open_ledger_loads_without_the_store(made, target):
    node = await broker(made, policies=AT_ONCE)
    await offloaded(await filled(node))
    await (await Publisher.open(node, "q")).publish(b"in the open ledger")
    await backed_up(node)
    target.object_store = MemoryObjects()
    await restore(target, made.object_store)

    target.object_store.down = True
    assert tiers(await (await target.broker()).topic()) == [*["store"] * 3, "bookies"]
