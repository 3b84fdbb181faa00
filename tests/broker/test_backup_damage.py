"""A backup notices damage to its store, and leaves an intact backup (B6)."""

import itertools

import pytest

from ledger.backup.verification import Verification
from metadata.backups import BackupState
from serverlib.runtime.object_store import ObjectStoreError, StoreThrottled
from tenants.policies import TopicPolicies
from tests.broker.backing_up import backed_up, broker
from tests.broker.backup_fixtures import made, segments
from tests.broker.offloading import filled
from tests.broker.world import TOPIC, Publisher
from tests.memory_objects import flipped

__all__ = ["made"]


async def verifications(node):
    repository = node.broker.parts.backups.repository()
    return [Verification(repository, summary) for summary in (await repository.list()).backups]


async def intact(node):
    return [not await verification.run() for verification in await verifications(node)]


async def series_of(node, store, count):
    """Make backups that each add a message, and return the key of each message's segment."""
    publisher = await Publisher.open(node)
    keys = []
    for number in range(count):
        payload = b"payload %d" % number
        await publisher.publish(payload)
        await backed_up(node)
        keys += [key for key in segments(store) if payload in store.objects[key]]
    return keys


def fail_reads(store, *keys):
    def bad_sector(key, data):
        if key in keys:
            raise ObjectStoreError("input/output error")
        return data

    store.on_get = bad_sector


def damage(store, key):
    store.objects[key] = flipped(store.objects[key], 40)


@pytest.mark.parametrize(("keep", "damaged"), [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2)])
async def test_unknown_damage_does_not_cost_the_last_intact_backup(made, keep, damaged):
    node = await broker(made, recheck_period=0)
    keys = await series_of(node, made.object_store, 3)
    damage(made.object_store, keys[damaged])

    assert (await backed_up(node, keep=keep)).deleted_backups == 4 - keep
    assert any(await intact(node))


async def test_a_deletion_reads_only_what_the_oldest_kept_backup_has_added(made):
    node = await broker(made, recheck_period=0)
    keys = await series_of(node, made.object_store, 4)
    read = set()
    made.object_store.on_get = lambda key, data: read.add(key) or data

    await backed_up(node, keep=4)
    assert read & {*keys} == {keys[1]}


async def test_marked_damage_is_copied_again_and_its_mark_goes_with_it(made):
    node = await broker(made, recheck_period=0)
    store = made.object_store
    [key] = await series_of(node, store, 1)
    damage(store, key)
    [verification] = await verifications(node)
    await verification.run()
    store.down = True
    assert not await verification.mark_damage()
    store.down = False
    assert await verification.mark_damage()

    await backed_up(node, keep=2)
    assert await intact(node) == [False, True]
    assert f"{key}.damaged" in store.objects
    await backed_up(node, keep=2)
    assert not any(stored.startswith(key) for stored in store.objects)


async def test_reused_segments_are_checked_in_turn(made):
    node = await broker(made, recheck_period=3)
    await filled(node)
    await backed_up(node)
    for key in segments(made.object_store):
        damage(made.object_store, key)

    for _ in range(3):
        await backed_up(node)
    results = await intact(node)
    assert results[-1] and not results[1]


async def test_a_segment_that_cannot_be_read_is_copied_again(made):
    node = await broker(made, recheck_period=1)
    [unreadable] = await series_of(node, made.object_store, 1)
    fail_reads(made.object_store, unreadable)

    assert (await backed_up(node, keep=1)).deleted_backups == 1
    assert await intact(node) == [True]


async def test_a_verification_marks_an_unreadable_segment_and_goes_on(made):
    node = await broker(made, recheck_period=0)
    store = made.object_store
    keys = await series_of(node, store, 2)
    _, during_outage = await verifications(node)
    _, verification = await verifications(node)
    fail_reads(store, *(key for key in store.objects if "/manifests/" not in key))
    with pytest.raises(ObjectStoreError):
        await during_outage.run()
    fail_reads(store, *keys)

    assert [flaw.topic for flaw in await verification.run()] == [TOPIC, TOPIC]
    assert not verification.damaged
    await verification.mark_damage()
    await backed_up(node)
    assert await intact(node) == [False, False, True]


async def test_an_unreadable_manifest_does_not_stop_later_backups(made):
    node = await broker(made, retry_s=10)
    store = made.object_store
    await series_of(node, store, 1)
    fail_reads(store, *(key for key in store.objects if "/manifests/" in key))

    assert (await backed_up(node, keep=1)).deleted_backups == 1
    assert await intact(node) == [True]


async def test_an_unreadable_summary_hides_no_other_backup_from_a_restore(made):
    node = await broker(made)
    store = made.object_store
    await series_of(node, store, 2)
    older, newer = (key for key in store.objects if "/summaries/" in key)
    repository = node.broker.parts.backups.repository()
    fail_reads(store, older)

    assert await intact(node) == [True]
    assert (await repository.list()).unreadable == (f"{older}: input/output error",)
    assert f"{older} stays unreadable, delete it" in (await backed_up(node)).error
    fail_reads(store, older, newer)
    with pytest.raises(ObjectStoreError, match=r"error$"):
        await repository.list()


async def test_a_store_that_has_become_empty_takes_only_a_full_backup(made):
    node = await broker(made)
    previous = await backed_up(node)
    made.object_store.objects.clear()

    for _ in range(2):
        result = await backed_up(node)
        assert result.state is BackupState.FAILED and previous.backup_id in result.error
    assert not made.object_store.objects
    assert (await backed_up(node, full=True)).state is BackupState.COMPLETE


async def test_a_throttled_read_back_repeats_no_upload(made):
    node = await broker(made, uploads=1, retry_s=0.005)
    await filled(node)
    refusals = itertools.cycle([True, True, False])

    def throttle(key, data):
        if "/ledgers/" in key and next(refusals):
            raise StoreThrottled("slow down")
        return data

    made.object_store.on_get = throttle
    result = await backed_up(node)
    assert result.state is BackupState.COMPLETE
    assert len(segments(made.object_store)) == result.ledgers


async def test_a_topic_whose_only_bookie_is_down_fails_the_backup_by_name(made):
    policies = TopicPolicies(ensemble_size=1, write_quorum=1, ack_quorum=1)
    node = await broker(made, policies=policies, retry_s=0.005)
    topic = await filled(node)
    ledger = await node.broker.ledgers.open(topic.log.managed.record.ledgers[0].ledger_id)
    [bookie] = ledger.metadata.bookies
    made.ground.bookies[bookie].down = True

    result = await backed_up(node)
    assert result.state is BackupState.FAILED and TOPIC in result.error
    made.ground.bookies[bookie].down = False
    assert (await backed_up(node)).state is BackupState.COMPLETE
