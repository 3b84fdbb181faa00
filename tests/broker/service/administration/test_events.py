"""What real servers add to the history of events, and who may read it."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from broker.topic.topic import Topic
from ledger.backup.mirror import Mirror
from ledger.repair.limits import RepairLimits
from magnetar.admin.pages import PageRequest
from magnetar.cli.app import app
from magnetar.errors import NotOwner, Unauthorized
from metadata import paths
from metadata.event_recorder import EventRecorder
from metadata.ledgers import LedgerRepository
from tenants.policies import TopicPolicies
from tests.bookie.memory_disk import MemoryDisk
from tests.broker.access.guarded import bearer, client, get, prepare
from tests.broker.peers.failing_over import NAMESPACE, fail_over, replicate
from tests.broker.peers.sites import sites
from tests.broker.protocols.http.rest.world import enforced
from tests.support.cluster import BOOKIES, SMALL_BOOKIE, InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture(autouse=True)
def competing_writers(monkeypatch):
    monkeypatch.setattr("metadata.event_recorder.DELAY_S", 0.01)
    monkeypatch.setattr("broker.service.monitoring.server_events.STAGGER_S", 0)


async def events_of(admin, search=""):
    return (await admin.events.list(page=PageRequest(search=search, sort="time"))).events


async def history_after_all_have_written(cluster):
    for node in cluster.brokers.values():
        assert await node.broker.parts.events.write()
    async with client(node) as sdk:
        return sorted(f"{event.kind} {event.subject}" for event in await events_of(sdk.admin))


async def test_each_change_is_recorded_once_and_outlives_all_brokers():
    async with InProcessCluster(bookies=("k1", "k2"), brokers=("b1", "b2", "b3")) as cluster:
        expected = ["bookie_joined k1", "bookie_joined k2"]
        expected += ["broker_joined b1", "broker_joined b2", "broker_joined b3"]
        await eventually(lambda: history_after_all_have_written(cluster), expected)

        await cluster.kill("b1")
        await cluster.stop("k2")
        expected += ["broker_left b1", "bookie_left k2"]
        await eventually(lambda: history_after_all_have_written(cluster), sorted(expected))

        await cluster.kill("b2")
        await cluster.kill("b3")
        await cluster.start_broker("b3")
        expected += ["broker_left b2", "broker_left b3", "broker_joined b3"]
        await eventually(lambda: history_after_all_have_written(cluster), sorted(expected))

        backup = Mirror(cluster.sessions["b3"])
        await backup.read_all()
        assert paths.EVENTS not in backup.nodes


async def test_a_takeover_is_one_event_and_does_not_wait_for_the_history(monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    async with InProcessCluster(brokers=("b1",)) as cluster:
        async with client(cluster.brokers["b1"]) as sdk:
            for name in ("t0", "t1", "t2", "t3", "closed"):
                async with await sdk.create_producer(name) as producer:
                    await producer.send(b"x")
            await sdk.admin.topics.unload("closed")
        await cluster.kill("b1")
        may_write = asyncio.Event()
        write = EventRecorder.write

        async def stuck(recorder):
            await may_write.wait()
            return await write(recorder)

        async def failing(_topic):
            raise NotOwner("the first load fails after its claim")

        monkeypatch.setattr(EventRecorder, "write", stuck)
        node = await cluster.start_broker("b2")
        with monkeypatch.context() as patch, suppress(NotOwner):
            patch.setattr(Topic, "load", failing)
            await node.broker.existing_topic("t0")
        async with client(node) as sdk:
            for name in ("t0", "t1", "t2", "t3", "closed"):
                await sdk.admin.topics.stats(name)
            assert "broker b2 took over public/default/t0 from b1" in caplog.text
            may_write.set()
            [event] = await eventually(lambda: events_of(sdk.admin, "takeover"))
        assert (event.subject, event.former, event.count) == ("b2", "b1", 4)
        assert event.reason == "the owner's metadata session had ended"
        words = f"admin events list --url magnetar://{node.address}"
        assert (
            "and 1 more from b1" in (await asyncio.to_thread(CliRunner().invoke, app, words)).stdout
        )
        assert "and 1 more from b1" in (await get(node, "/console/events"))[1]


async def test_a_repair_names_the_lost_bookie():
    repair = RepairLimits(lost_after_s=0.1, check_interval_s=0.1)
    async with (
        InProcessCluster(
            bookies=BOOKIES[:2],
            bookie=replace(SMALL_BOOKIE, runs_repair=True, repair=repair),
            policies=TopicPolicies(ensemble_size=2, write_quorum=2, ack_quorum=2),
        ) as cluster,
        cluster.broker("b1") as node,
        client(node) as sdk,
    ):
        async with await sdk.create_producer("t") as producer:
            await producer.send(b"x")
        await sdk.admin.topics.unload("t")
        await cluster.start_bookie(BOOKIES[2])
        await cluster.stop(BOOKIES[0])

        event, *_ = await eventually(lambda: events_of(sdk.admin, "the failure of"))
        assert (event.kind, event.former) == ("repair", BOOKIES[0])


@pytest.mark.parametrize("copies", [2, 1])
async def test_a_refill_says_whether_ledgers_were_given_up(copies):
    repair = RepairLimits(check_interval_s=0.1)
    async with (
        InProcessCluster(
            bookies=BOOKIES[:copies],
            bookie=replace(SMALL_BOOKIE, runs_repair=True, repair=repair, accept_loss=True),
            policies=TopicPolicies(ensemble_size=copies, write_quorum=copies, ack_quorum=copies),
        ) as cluster,
        cluster.broker("b1") as node,
        client(node) as sdk,
    ):
        async with await sdk.create_producer("t") as producer:
            await producer.send(b"x")
        await sdk.admin.topics.unload("t")
        await cluster.stop(BOOKIES[0])
        bookie = await cluster.start_bookie(BOOKIES[0], MemoryDisk())
        if copies == 1:
            async for ledger_id in LedgerRepository(cluster.sessions["b1"]).list():
                await bookie.storage.states.accept_loss("no copy is left", ledger_id)

        [event] = await eventually(lambda: events_of(sdk.admin, "copied back"))
        assert (event.kind, event.subject) == ("refill", BOOKIES[0])
        assert ("all the entries" if copies == 2 else "accepted the loss of") in event.text


async def test_both_sites_record_each_step_of_a_failover_once():
    async with sites("east", "west") as (east, west):
        await replicate(east)
        await fail_over(east, "west")
        for _ in range(2):
            await west.admin.clusters.failover(NAMESPACE, "east", force=True)

        for site in (east, west):
            await eventually(lambda site=site: events_of(site.admin, "east became"))
            steps = [
                (event.kind, event.subject) for event in await events_of(site.admin, NAMESPACE)
            ]
            if site is east or len(steps) > 2:  # the target may not learn of the first step
                assert steps.pop(0) == ("failover_started", "west")
            assert steps == [("failover", "west"), ("failover", "east")]
        [forced] = await events_of(west.admin, "forced")
        assert forced.former == "west"


async def test_only_a_superuser_reads_the_history(tmp_path):
    async with (
        InProcessCluster() as cluster,
        cluster.broker("b1", access=enforced(tmp_path)) as node,
    ):
        await prepare(node)
        async with client(node, "boss") as boss:
            with pytest.raises(Unauthorized):
                await boss.admin.events.list()
        assert (await get(node, "/admin/v2/events", bearer("boss")))[0] == 403
        assert (await get(node, "/admin/v2/events", bearer("root")))[0] == 200
