"""`fsck` and the ledger tools on offloaded ledgers."""

import pytest

from magnetar.errors import InvalidArgument
from metadata import paths
from server.tools import ledgers
from server.tools.fsck import fsck
from tenants.policies import TopicPolicies
from tests.broker.offloading import AT_ONCE, PAYLOADS, filled, offloaded, with_store
from tests.broker.restoring import collect_garbage
from tests.broker.world import TOPIC, world
from tests.ledger.repairing import repair_parts, written
from tests.memory_objects import flipped


@pytest.fixture
async def made():
    async with world() as one:
        one.node = await with_store(one, TopicPolicies())
        one.topic = await filled(one.node)
        one.ids = [info.ledger_id for info in one.topic.log.managed.record.ledgers]
        one.objects = one.node.broker.parts.offloading.store
        one.parts = await repair_parts(one.ground)
        yield one


async def offload(made):
    made.topic.policies = AT_ONCE
    await offloaded(made.topic)
    await collect_garbage(made)


async def test_fsck_checks_the_index_and_on_request_every_byte(made):
    await offload(made)
    store, keys = made.object_store, made.object_store.ledgers
    report = await fsck(made.parts, objects=made.objects, deep=True)
    assert (report.findings, report.notes, report.intact_objects) == ([], [], 3)

    store.objects[keys[0]] = flipped(store.objects[keys[0]])
    store.objects[keys[1]] = store.objects[keys[1]][:-1]
    store.objects[f"{keys[0]}0"] = b"late"
    del store.objects[keys[2]]
    report = await fsck(made.parts, objects=made.objects)
    assert [(one.ledger_id, one.topic) for one in report.findings] == [
        (one, TOPIC) for one in made.ids[1:]
    ]
    assert report.findings[1].problem.endswith("is missing; no bookie has the ledger")
    assert report.notes == [
        "objects that no topic needs, and that a broker will delete: 1, with 4 bytes"
    ]
    assert len((await fsck(made.parts, objects=made.objects, deep=True)).findings) == 3

    report = await fsck(made.parts)
    assert not report.findings and "not checked: 3; give this command" in report.notes[0]
    store.down = True
    (finding,) = (await fsck(made.parts, objects=made.objects)).findings
    assert "cannot check the object store" in finding.problem


async def test_fsck_reports_no_ledger_that_is_offloaded_during_the_check(made, monkeypatch):
    first_gap = made.parts.copier.first_gap

    async def after_offloading(*arguments):
        await offload(made)
        return await first_gap(*arguments)

    monkeypatch.setattr(made.parts.copier, "first_gap", after_offloading)
    report = await fsck(made.parts, objects=made.objects)
    assert not {one.ledger_id for one in report.findings} & {*made.ids}


async def test_fsck_reports_no_object_that_is_deleted_during_the_check(made, monkeypatch):
    await offload(made)
    exists = made.parts.ledgers.open

    async def after_trimming(ledger_id):
        await made.topic.truncate()
        await made.node.broker.parts.offloading.cleaner.delete_pending()
        return await exists(ledger_id)

    monkeypatch.setattr(made.parts.ledgers, "open", after_trimming)
    report = await fsck(made.parts, objects=made.objects)
    assert (report.findings, report.offloaded_ledgers, made.object_store.ledgers) == ([], 0, [])


async def test_fsck_reports_a_damaged_topic_and_keeps_what_may_be_its_ledgers(made):
    await offload(made)
    ledger = await written(made.ground)
    await made.ground.session.create(paths.topic(f"{TOPIC}2"), b"{")
    made.parts.clock.wall_ms = lambda: ledger.created_ms + 3_600_000

    report = await fsck(made.parts, repair=True, discard=True, objects=made.objects)

    assert [(one.ledger_id, one.topic) for one in report.findings] == [(None, f"{TOPIC}2")]
    assert report.intact_objects == 3 and await made.ground.ledgers.exists(ledger.ledger_id)
    assert (await ledgers.inspect(made.parts, made.ids[0])).topic == TOPIC


async def test_the_ledger_tools_show_the_same_from_both_tiers(made):
    async def read(objects):
        return [one async for one in ledgers.read(made.parts, made.ids[1], 3, 8, objects)]

    before = await read(None)
    await offload(made)

    assert await read(made.objects) == before
    assert [ledgers.messages_in(one)[0].payload for one in before] == PAYLOADS[13:19]
    found = await ledgers.inspect(made.parts, made.ids[1])
    assert (found.topic, found.entries, found.fragments) == (TOPIC, 10, ())
    assert made.object_store.ledgers[1].endswith(f"/{made.ids[1]}/{found.object}")
    report = await ledgers.verify(made.parts, made.ids[1], repair=False, objects=made.objects)
    assert (report.findings, report.intact_objects) == ([], 1)
    with pytest.raises(InvalidArgument, match="--object-store"):
        await read(None)
    with pytest.raises(InvalidArgument, match="--object-store"):
        await ledgers.verify(made.parts, made.ids[1], repair=False)


async def test_a_ledger_whose_deletion_awaits_a_backup_is_no_orphan(made):
    await made.ground.session.create(paths.RUNNING_BACKUP, b"", ephemeral=True)
    await offload(made)
    await made.topic.log.managed.close()
    made.parts.clock.wall_ms = lambda: made.node.clock.wall_ms() + 3_600_000
    assert await made.ground.ledgers.exists(made.ids[0])
    assert (await fsck(made.parts, objects=made.objects)).findings == []
