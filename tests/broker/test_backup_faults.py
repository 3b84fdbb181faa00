"""A backup whose store, brokers or ledgers fail changes no other backup, and can be repeated."""

import asyncio
from dataclasses import replace

import pytest

from ledger.backup.cut import MAX_PAUSES
from ledger.backup.participant import CutStep
from ledger.backup.repository import BackupRepository
from ledger.backup.verification import Verification
from magnetar.errors import ConnectionFailed
from metadata import paths
from metadata.backups import BackupState
from metadata.embedded.store import EmbeddedSession
from metadata.topics import TopicRepository
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError
from tests.broker.backing_up import backed_up, broker, ended, restore
from tests.broker.backup_fixtures import backlog, made, segments, target
from tests.broker.offloading import AT_ONCE, PAYLOADS, filled, offloaded
from tests.broker.world import TOPIC, Publisher, world
from tests.memory_objects import MemoryObjects, flipped
from tests.support.waiting import eventually

__all__ = ["made", "target"]


def full(key, content):
    raise ObjectStoreError("no space is left")


@pytest.mark.parametrize(
    "fault", [full, lambda key, content: flipped(content)], ids=["full", "bad"]
)
async def test_a_failed_backup_deletes_nothing_and_the_next_continues_it(made, target, fault):
    node = await broker(made, retry_s=0.005, uploads=1)
    store = made.object_store
    old = await backed_up(node)
    await filled(node)
    store.on_put = lambda key, data: fault(key, data) if len(segments(store)) >= 2 else data

    failed = await backed_up(node, keep=1)
    assert failed.state is BackupState.FAILED and len(segments(store)) == 2
    listing = await node.broker.parts.backups.repository().list()
    assert [one.backup_id for one in listing.backups] == [old.backup_id]

    copied, store.on_put = segments(store), lambda key, data: data
    assert (await backed_up(node, keep=1)).deleted_backups == 1
    assert copied < segments(store)
    await restore(target, store)
    assert await backlog(await target.broker()) == PAYLOADS


async def test_a_manifest_that_is_damaged_on_its_way_fails_the_backup(made):
    node = await broker(made, retry_s=0.005)
    await filled(node)
    made.object_store.on_put = lambda key, data: flipped(data) if "/manifests/" in key else data

    result = await backed_up(node)

    assert result.state is BackupState.FAILED and "wrong bytes" in result.error
    assert not (await node.broker.parts.backups.repository().list()).backups


@pytest.mark.extended
async def test_deleting_old_backups_breaks_no_kept_one(made):
    node = await broker(made)
    topic, publisher = await filled(node), await Publisher.open(node, "q")
    payloads, kept = [*PAYLOADS], {}
    for number, step in enumerate(["", "", "full", "truncate", ""]):
        if step == "truncate":
            await topic.truncate()
            payloads = []
        payloads.append(b"%d" % number)
        await publisher.publish(payloads[-1])
        result = await backed_up(node, full=step == "full", keep=2)
        kept = dict([*kept.items()][-1:]) | {result.backup_id: [*payloads]}
        assert (result.deleted_backups, result.error) == (number >= 2, "")
        async with world() as other:
            oldest = next(iter(kept))
            await restore(other, made.object_store, oldest)
            assert await backlog(await other.broker()) == kept[oldest]


async def test_a_damaged_backup_that_is_to_be_kept_is_named_with_the_remedy(made):
    node, store = await broker(made, retry_s=0.005), made.object_store
    await backed_up(node)
    damaged = (await backed_up(node)).backup_id
    folder = f"backups/{await node.broker.parts.backups.series()}"
    await store.delete(f"{folder}/manifests/{damaged}")

    result = await backed_up(node, keep=2)
    assert (result.state, result.deleted_backups) == (BackupState.COMPLETE, 0)
    assert f"delete {folder}/summaries/{damaged} to give it up" in result.error
    await store.delete(f"{folder}/summaries/{damaged}")
    assert (await backed_up(node, keep=2)).deleted_backups == 1


async def test_a_backup_that_the_store_does_not_find_for_a_while_is_not_deleted(made):
    node, store = await broker(made, retry_s=0.005), made.object_store
    hidden, get = (await backed_up(node)).backup_id, store.get

    async def without_summary(key, offset, length):
        if key.endswith(f"summaries/{hidden}"):
            raise ObjectNotFound(key)
        return await get(key, offset, length)

    store.get = without_summary
    result = await backed_up(node, keep=5)
    assert result.deleted_backups == 0 and hidden in result.error
    store.get = get
    assert len((await node.broker.parts.backups.repository().list()).backups) == 2


async def test_a_backup_stays_complete_if_its_broker_dies_while_it_deletes(made, monkeypatch):
    monkeypatch.setattr("ledger.backup.runner.PROGRESS_INTERVAL_S", 0.001)
    node, other = await broker(made), await broker(made, "b2")
    await backed_up(node)
    made.object_store.delete = lambda key: asyncio.Event().wait()
    begun = await node.broker.parts.backups.start(keep=1)
    records = other.broker.parts.backups.records

    async def has_reached_the_state() -> bool:
        return (await records.read()).latest.state is BackupState.DELETING_OLD

    await eventually(has_reached_the_state)
    await made.kill(node)

    result = await ended(other)
    assert result.state is BackupState.COMPLETE and "not all deleted" in result.error
    made.object_store.down = True
    await backed_up(other)
    assert (await records.read()).complete.backup_id == begun.backup_id


async def test_a_cut_that_keeps_failing_pauses_only_a_few_times(made):
    node = await broker(made)
    participant, steps = node.broker.parts.cut_participant, []
    handle = participant.handle

    async def failing(request):
        steps.append(request.step)
        response = await handle(request)
        if request.step is CutStep.PAUSE:
            raise ConnectionFailed("it is slow")
        return response

    participant.handle = failing
    result = await backed_up(node)
    assert result.state is BackupState.FAILED and "it is slow" in result.error
    assert steps.count(CutStep.PAUSE) == MAX_PAUSES
    await (await Publisher.open(node)).publish(b"not paused")


async def test_a_damaged_offloaded_ledger_does_not_prevent_backups(made):
    node = await broker(made, policies=AT_ONCE, retry_s=0.005)
    await offloaded(await filled(node))
    store = made.object_store
    store.objects[store.ledgers[0]] = flipped(store.objects[store.ledgers[0]], 100)

    result = await backed_up(node)
    assert (result.state, result.lost_ledgers) == (BackupState.COMPLETE, 1)
    assert TOPIC in result.error and "wrong bytes" in result.error


async def test_wrong_bytes_that_pass_do_not_make_a_backup_lack_a_ledger(made):
    node = await broker(made, policies=AT_ONCE)
    await offloaded(await filled(node))
    store, wrong = made.object_store, iter([True] * 4)
    store.on_get = lambda key, data: b"" if key == store.ledgers[0] and next(wrong, False) else data

    result = await backed_up(node)
    assert (result.state, result.lost_ledgers, result.error) == (BackupState.COMPLETE, 0, "")


async def test_a_large_deletion_reads_the_lock_concurrently(made, monkeypatch):
    """ZooKeeper's client makes one request of concurrent reads."""
    node = await broker(made)
    topic, publisher = await node.topic(), await Publisher.open(node)
    for _ in range(20):
        await publisher.publish(b"x")
        await topic.log.managed.roll()
    get, reading, rounds = EmbeddedSession.get, [], []

    async def slow(self, path):
        if path == paths.RUNNING_BACKUP:
            rounds.append(not reading)
            reading.append(path)
            await asyncio.sleep(0)
            reading.pop()
        return await get(self, path)

    monkeypatch.setattr(EmbeddedSession, "get", slow)
    await topic.truncate()
    await eventually(lambda: len(rounds) >= 19)
    assert sum(rounds) <= 2


async def test_reading_many_topics_does_not_block_the_event_loop(made, monkeypatch):
    node = await broker(made)
    record, _ = await TopicRepository(node.session).get((await node.topic()).name)
    for number in range(300):
        await TopicRepository(node.session).create(replace(record, name=f"{TOPIC}{number}"))
    get, reads, per_turn = EmbeddedSession.get, [], []

    async def counted(self, path):
        reads.append(path)
        return await get(self, path)

    monkeypatch.setattr(EmbeddedSession, "get", counted)
    await node.broker.parts.backups.start()
    while node.broker.parts.backups.tasks:
        reads.clear()
        await asyncio.sleep(0)
        per_turn.append(len(reads))
    assert (await ended(node)).topics == 301
    assert max(per_turn) < 150 and sum(per_turn) < 4 * 301


async def test_verification_finds_the_ledgers_that_a_manifest_lacks(made):
    node = await broker(made)
    topic = await filled(node)
    lost, omitted, short = (one.ledger_id for one in topic.log.managed.record.ledgers[:3])
    await node.broker.ledgers.delete(lost)
    await backed_up(node)
    repository = node.broker.parts.backups.repository()
    (summary,) = (await repository.list()).backups
    manifest = await repository.read_manifest(summary)
    ledgers = tuple(
        replace(one, entries=0, segments=()) if one.ledger_id == short else one
        for one in manifest.ledgers
        if one.ledger_id != omitted
    )
    size_bytes, checksum = await repository.write_manifest(
        summary.series, summary.backup_id, replace(manifest, ledgers=ledgers)
    )
    summary = replace(summary, manifest_bytes=size_bytes, manifest_sha256=checksum)
    await repository.write_summary(summary)

    flaws = await Verification(repository, summary).run()
    assert [(one.problem.partition(":")[0], one.topic, one.is_lost) for one in flaws] == [
        (f"ledger {short} has 0 of its 10 entries", TOPIC, False),
        (f"the cluster had lost ledger {lost}", TOPIC, True),
        (f"the manifest lacks ledger {omitted}", TOPIC, False),
    ]


async def test_a_long_listing_does_not_block_the_event_loop():
    store = MemoryObjects()
    store.objects = {f"backups/s/ledgers/{number}/0-1-a": b"" for number in range(2_000)}
    listing, turns = asyncio.create_task(BackupRepository(store, 30).segments("s")), 0
    while not listing.done():
        turns += await asyncio.sleep(0, 1)
    assert len(listing.result()) == 2_000 and turns > 4


@pytest.mark.extended
@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_backup_copies_again_what_was_cut_short_or_deleted(is_deleted):
    async with world() as made, world() as target:
        node = await broker(made)
        await filled(node)
        await backed_up(node)
        objects = made.object_store.objects
        for key in segments(made.object_store):
            content = objects.pop(key)
            if not is_deleted:
                objects[key] = content[:-1]

        assert (await backed_up(node, keep=1)).state is BackupState.COMPLETE
        await restore(target, made.object_store)
        assert await backlog(await target.broker()) == PAYLOADS
