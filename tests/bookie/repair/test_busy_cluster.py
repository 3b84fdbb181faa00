"""Servers repair ledgers and free their disks while clients keep them busy."""

import asyncio
from dataclasses import replace

import pytest

from bookie.settings import BookieSettings
from ledger.repair.limits import RepairLimits
from magnetar import Client
from magnetar.ids import BookieId
from metadata.ledgers import LedgerRepository
from serverlib.background_work import MIN_SHARE
from tenants.policies import TopicPolicies
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

BOOKIE = replace(
    BookieSettings(BookieId("any"), gc_interval_s=0.2, absent_for_s=0.2, runs_repair=True),
    repair=RepairLimits(lost_after_s=0.2, check_interval_s=0.1),
)


async def ledgers_of(client, topic, count):
    async with await client.create_producer(topic) as producer:
        return {(await producer.send(b"order")).ledger_id for _ in range(count)}


@pytest.mark.extended
async def test_lost_copies_are_replaced_and_deleted_ledgers_freed(monkeypatch, tmp_path):
    monkeypatch.setattr("serverlib.background_work.STARTING_S", 3_600)
    async with (
        InProcessCluster(
            bookies=("k1", "k2", "k3", "k4"),
            brokers=("b1",),
            directory=tmp_path,
            bookie=BOOKIE,
            policies=TopicPolicies(retention_minutes=60),
        ) as cluster,
        Client(f"magnetar://{cluster.brokers['b1'].address}") as client,
        asyncio.TaskGroup() as group,
    ):
        records = LedgerRepository(await cluster.open_session())
        await client.admin.namespaces.create("public/old", {"max_ledger_entries": 1})
        kept = await ledgers_of(client, "public/old/kept", 12)
        deleted = await ledgers_of(client, "public/old/deleted", 12)
        sends = 0

        async def keep_busy(topic):
            nonlocal sends
            async with await client.create_producer(topic) as producer:
                for _ in range(1_000_000):
                    await producer.send(b"load")
                    sends += 1

        async def copies_on_lost_bookie():
            return sum(["k4" in (await records.get(one))[0].bookies for one in kept])

        async def stored_but_deleted():
            stored = [await node.storage.ledger_ids() for node in cluster.bookies.values()]
            return sum(len(deleted.intersection(one)) for one in stored)

        load = [group.create_task(keep_busy(f"busy-{number}")) for number in range(16)]
        await eventually(lambda: sends > 100)
        assert await copies_on_lost_bookie()
        assert await stored_but_deleted()
        await cluster.stop("k4")
        await client.admin.topics.delete("public/old/deleted", force=True)
        sends_before = sends

        await eventually(copies_on_lost_bookie, 0, timeout_s=50)
        await eventually(stored_but_deleted, 0, timeout_s=50)

        assert sends > sends_before
        assert not any(task.done() for task in load)
        for node in cluster.bookies.values():
            assert node.storage.background._grant() == MIN_SHARE
            assert kept <= set(await node.storage.ledger_ids())
        for task in load:
            task.cancel()
