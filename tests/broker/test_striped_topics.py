"""Offloading, backups and `fsck` read ledgers with long stripes, also without one bookie."""

from dataclasses import replace

import pytest

from metadata.backups import BackupState
from server.tools.fsck import count_copies
from tenants.policies import TopicPolicies
from tests.broker.backing_up import backed_up, broker, restore
from tests.broker.backup_fixtures import backlog
from tests.broker.offloading import PAYLOADS, moved_to_store
from tests.broker.world import Publisher, Subscriber, world
from tests.ledger.cluster import LIMITS
from tests.ledger.repairing import entries_on, repair_parts

STRIPED = TopicPolicies(ensemble_size=3, write_quorum=2, ack_quorum=2)


@pytest.fixture(params=[2, 7, 256])
async def striped(request, monkeypatch):
    """Yield a world, its broker, and the record of an open ledger that has `PAYLOADS`."""
    limits = replace(LIMITS, max_stripe_entries=request.param)
    monkeypatch.setattr("tests.broker.world.LIMITS", limits)
    async with world() as made:
        node = await broker(made, policies=STRIPED)
        await Subscriber.open(node, "keeps")
        publisher = await Publisher.open(node)
        for payload in PAYLOADS:
            receipt = await publisher.publish(payload)
        ledger, _ = await made.ground.ledgers.get(receipt.ledger_id)
        assert ledger.stripe_entries == request.param
        yield made, node, ledger


@pytest.mark.parametrize("down", ["k1", "k2", "k3"])
async def test_a_backup_has_every_stripe_of_an_open_ledger(striped, down):
    made, node, _ = striped
    made.ground.bookies[down].down = True

    assert (await backed_up(node)).state is BackupState.COMPLETE

    made.ground.bookies[down].down = False
    async with world() as target:
        await restore(target, made.object_store)
        assert await backlog(await target.broker()) == PAYLOADS


async def test_an_offloaded_ledger_has_every_stripe(striped):
    made, node, ledger = striped
    entries_on(made.ground, ledger.fragments[0].ensemble[1], ledger).clear()

    await moved_to_store(await node.topic())

    assert await backlog(node) == PAYLOADS


async def test_fsck_expects_only_a_bookies_own_stripes_and_restores_them(striped):
    made, node, ledger = striped
    await (await node.topic()).log.managed.roll()
    parts = await repair_parts(made.ground)
    entries = entries_on(made.ground, ledger.fragments[0].ensemble[1], ledger)
    before = dict(entries)
    entries.clear()

    found = await count_copies(parts, [ledger.ledger_id], repair=False)
    repaired = await count_copies(parts, [ledger.ledger_id], repair=True)

    assert (found.intact_copies, repaired.intact_copies) == (2, 3)
    assert entries == before
