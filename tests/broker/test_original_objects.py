"""A restored cluster adopts the original's objects, and frees them only after a takeover (O10)."""

import asyncio
from dataclasses import replace

import pytest

from broker.cluster.restored_objects import RestoredObjects
from broker.protocols.http.metrics import _of_backups
from broker.service.administration.cluster.view import ClusterView
from broker.service.doctor.findings import FindingCode
from broker.service.doctor.server_rules import of_servers
from ledger.offload.layout import ObjectDamaged
from magnetar.errors import InvalidArgument
from metadata import paths
from metadata.cluster import decode_cluster, encode_cluster
from metadata.original import Original, decode_original, encode_original
from metadata.restorations import Restorations
from tests.broker.backing_up import backed_up, broker, restore
from tests.broker.backup_fixtures import backlog, made, target
from tests.broker.offloading import PAYLOADS, filled, moved_to_store
from tests.broker.restoring import administration
from tests.broker.world import TOPIC, Publisher
from tests.memory_objects import flipped
from tests.support.waiting import eventually

__all__ = ["made", "target"]

FOUND = f"{TOPIC}-found"
LATER = [b"in the open ledger", b"after the backup", b"second", b"third"]


@pytest.fixture
async def copy(made, target, monkeypatch):
    """The backup has three of the original's six objects, and a part of the fourth."""
    monkeypatch.setattr(RestoredObjects, "run", lambda _self: asyncio.Event().wait())
    monkeypatch.setattr("metadata.original.PAGE_LEDGERS", 3)
    original = await broker(made)
    topic = await filled(original)
    publisher = await Publisher.open(original, "q")
    await publisher.publish(LATER[0])
    made.backup = await backed_up(original)
    for payload in LATER[1:]:
        await publisher.publish(payload)
        await moved_to_store(topic)
    found = await target.ground.session.get(paths.CLUSTER)  # all worlds begin with the same id
    cluster = replace(decode_cluster(found.value), cluster_id="c0")
    await target.ground.session.put(paths.CLUSTER, encode_cluster(cluster), found.version)
    target.object_store = made.object_store
    await restore(target, made.object_store)
    return await broker(target)


async def unclaimed(node):
    return [ledger.ledger_id for ledger in await administration(node).list()]


async def sweep(node):
    assert await node.broker.parts.offloading.cleaner.sweep()


async def test_adopted_messages_outlive_the_originals_objects(made, copy):
    store = made.object_store
    originals = store.ledgers
    assert await administration(copy).adopt(FOUND, await unclaimed(copy)) == len(LATER)
    await sweep(copy)
    assert {*originals} < {*store.ledgers} and not await unclaimed(copy)

    assert await administration(copy).take_over() == 6
    await sweep(copy)
    assert not {*originals} & {*store.ledgers}
    assert await backlog(copy, topic=FOUND) == LATER
    assert await backlog(copy) == [*PAYLOADS, LATER[0]]


async def test_a_takeover_keeps_what_is_unclaimed_and_what_other_copies_have(made, copy):
    store = made.object_store
    of_other_copy = f"{store.ledgers[0].rpartition('/')[0]}/abc-1"
    store.objects[of_other_copy] = store.objects[store.ledgers[0]]
    await administration(copy).take_over()
    await sweep(copy)
    assert len(store.ledgers) == 4

    assert await administration(copy).drop(await unclaimed(copy)) == 3
    await sweep(copy)
    assert store.ledgers == [of_other_copy]
    assert await backlog(copy) == [*PAYLOADS, LATER[0]]
    assert await administration(copy).take_over([f"{of_other_copy.partition('/')[0]}-abc"]) == 1
    await sweep(copy)
    assert not store.ledgers


async def test_a_later_restore_does_not_inherit_the_takeover(made, copy):
    await administration(copy).take_over()
    await Restorations(copy.session).note_whole(1)
    await sweep(copy)
    assert len(made.object_store.ledgers) == 6


async def test_a_refused_or_failed_adoption_leaves_nothing(made, copy):
    store = made.object_store
    originals = store.ledgers
    ledger_ids = await unclaimed(copy)
    with pytest.raises(InvalidArgument, match="not consecutive"):
        await administration(copy).adopt(FOUND, ledger_ids[::2])
    store.on_put = lambda key, data: flipped(data, 40) if LATER[-1] in data else data
    with pytest.raises(ObjectDamaged):
        await administration(copy).adopt(FOUND, ledger_ids)

    await sweep(copy)
    assert store.ledgers == originals and await unclaimed(copy) == ledger_ids


async def test_an_adoption_continues_after_its_call_has_timed_out(made, copy):
    store = made.object_store
    admin = administration(copy)
    ledger_ids = await unclaimed(copy)
    store.on_put = lambda key, data: store.responding.clear() or data
    call = asyncio.create_task(admin.adopt(FOUND, ledger_ids))
    await eventually(lambda: not store.responding.is_set())
    call.cancel()
    store.on_put = lambda key, data: data
    store.responding.set()

    assert await admin.adopt(FOUND, ledger_ids) == len(LATER)
    assert len(store.ledgers) == 6 + 3


async def test_doctor_names_the_objects_until_they_are_decided(copy):
    async def codes():
        servers = await ClusterView(copy.broker, copy.session, None).servers(0)
        return {finding.code for finding in of_servers(servers)}

    expected = {FindingCode.LEDGERS_UNCLAIMED, FindingCode.OBJECTS_NOT_TAKEN_OVER}
    await copy.broker.parts.restored_objects.check()
    assert expected <= await codes()
    await administration(copy).drop(await unclaimed(copy))
    await administration(copy).take_over()
    assert not expected & await codes()


async def test_the_restored_backup_counts_as_the_last_one(made, copy):
    runner = copy.broker.parts.backups
    await runner.read_status()
    assert _of_backups(runner)["backup_moment_timestamp_seconds"] == made.backup.moment_ms / 1000


def test_the_record_keeps_its_format():
    stored = b'{"moment_ms":5,"pages":1,"series":"ab-1f","taken":["ab"],"taken_by":"2f","v":1}'
    original = Original("ab-1f", 5, pages=1, taken=("ab",), taken_by="2f")
    assert decode_original(stored) == original and encode_original(original) == stored
