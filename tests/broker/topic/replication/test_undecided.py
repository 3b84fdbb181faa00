"""What was undecided in a backup, or is missing from it, beside a peer that knows more."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from broker.api.half_messages import held_until
from broker.features.transactions.participant import Participant
from magnetar import Client
from magnetar.runtime.clock import SystemClock
from metadata.ledgers import LedgerRepository
from tests.broker.topic.replication.backups import settle, two_sites
from tests.broker.topic.replication.clusters import LIMITS, TOPIC
from tests.broker.topic.replication.traffic import publish_delayed
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def until_backlog(site, *texts: str) -> None:
    async def has_them() -> bool:
        return sorted(await site.backlog()) == sorted(texts)

    await eventually(has_them)


async def waiting(site) -> list:
    return [*(await (await site.topic()).schedule.list()).messages]


@pytest.mark.parametrize("commits", [True, False])
async def test_the_outcome_of_an_open_transaction_comes_from_the_peer(tmp_path, commits):
    async with two_sites(tmp_path) as (east, west):
        async with await east.client.create_producer(TOPIC) as producer:
            transaction = east.client.transaction(600)
            await producer.send(b"debit", transaction=transaction)
            await producer.send(b"plain")
            backup = await east.copy_while_running()
            await (transaction.commit() if commits else transaction.abort())
        await settle(east, west)
        expected = ["debit"] if commits else []

        await east.restore(backup, is_noticed=True)
        assert await east.consume(1) == ["plain"]
        await east.drained()  # west does not have the new address yet
        assert await west.backlog() == expected
        for has_snapshot in (False, True):
            topic = await east.topic()
            if has_snapshot:
                await topic.state.compact()
            topic.abandon()
            await settle(east, west)
            await until_backlog(east, *expected)
            assert await west.backlog() == expected

        await east.consume(len(expected))
        await until_backlog(west)


@pytest.mark.parametrize("peer_has_it", [False, True])
async def test_a_commit_that_the_backup_has_is_finished_and_replicated_once(tmp_path, peer_has_it):
    is_decided = asyncio.Event()
    may_end = asyncio.Event()
    end = Participant.end

    async def end_later(*arguments) -> None:
        is_decided.set()
        await may_end.wait()
        await end(*arguments)

    async with two_sites(tmp_path) as (east, west):
        async with Client(east.url) as client:
            transaction = client.transaction(600)
            await (await client.create_producer(TOPIC)).send(b"a", transaction=transaction)
            with patch.object(Participant, "end", end_later):
                committing = asyncio.ensure_future(transaction.commit())
                await is_decided.wait()
                backup = await east.copy_while_running()
                if not peer_has_it:
                    await east.cut_off(west)
                may_end.set()
                await committing
        await until_backlog(west, *["a"] * peer_has_it)

        await east.restore(backup, is_noticed=True)
        await settle(east, west)

        assert await east.backlog() == await west.backlog() == ["a"]


@pytest.mark.parametrize("missing", [0, 1])
async def test_skipping_a_ledger_that_a_restore_lacks_acknowledges_nothing(tmp_path, missing):
    async with two_sites(tmp_path, max_ledger_entries=1) as (east, west):
        for text in "abc":
            await east.publish(text)
        await settle(east, west)
        ledger_id = (await east.topic()).log.managed.record.ledgers[missing].ledger_id
        await LedgerRepository(east.machine.store.open_session()).delete(ledger_id)

        await east.restore(await east.stop(), is_noticed=True)
        await east.admin.subscriptions.skip(TOPIC, "s", missing + 1)
        await east.drained()
        assert await west.backlog() == [*"abc"[missing:]]
        await settle(east, west)

        assert sorted(await east.consume(3 - missing)) == [*"abc"[missing:]]


@pytest.mark.parametrize("kept", [0, 1])
async def test_the_gap_after_a_lost_end_of_the_log_acknowledges_nothing(tmp_path, kept):
    async with two_sites(tmp_path, max_ledger_entries=1) as (east, west):
        for text in "ab":
            await east.publish(text)
        await settle(east, west)
        topic = await east.topic()
        await topic.write_checkpoint()
        await topic.log.managed.roll()
        await topic.log.managed.update_record(
            lambda record: replace(record, ledgers=record.ledgers[:kept])
        )

        await east.restore(await east.copy_while_running(), is_noticed=True)
        await east.consume(kept)
        await settle(east, west)

        assert await east.backlog() == await west.backlog() == [*"ab"[kept:]]


@pytest.mark.parametrize("restored", [0, 1])
async def test_overdue_and_half_messages_wait_for_what_the_peer_knows(tmp_path, restored):
    async with two_sites(tmp_path) as sites:
        east, site, peer = sites[0], sites[restored], sites[1 - restored]
        for text in ("cancelled", "postponed", "kept", "committed", "rolled back"):
            await publish_delayed(east, text)
        cancelled, postponed, _, committed, rolled_back = await waiting(east)
        schedule = (await east.topic()).schedule
        for half in (committed, rolled_back):
            await schedule.move(half.place, held_until(0))
        await settle(*sites)
        backup = await site.copy_while_running()
        tomorrow_ms = postponed.deliver_at_ms + 86_400_000
        await schedule.cancel([cancelled.place, rolled_back.place])
        await schedule.move(postponed.place, tomorrow_ms)
        await schedule.move(committed.place, 1)
        await settle(*sites)
        await until_backlog(peer, "committed")

        await site.stop()
        wall_ms = SystemClock.wall_ms
        with (
            patch.object(SystemClock, "wall_ms", lambda clock: wall_ms(clock) + 700_000),
            patch("broker.topic.replication.schedule_comparison.PAGE_MESSAGES", 2),
        ):
            await site.start(*backup, is_noticed=True)
            await until_backlog(site, "committed", "kept")

            assert [message.deliver_at_ms for message in await waiting(site)] == [tomorrow_ms]


async def test_a_peer_remembers_a_cancellation_after_its_schedule_has_forgotten_it(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await publish_delayed(east, "cancelled")
        async with await east.client.create_producer(TOPIC) as producer:
            await producer.send(b"local", deliver_after=700, replication_clusters=[])
        await settle(east, west)
        backup = await east.copy_while_running()
        cancelled, local = await waiting(east)
        await (await east.topic()).schedule.cancel([cancelled.place])
        await settle(east, west)
        topic = await west.topic()
        await topic.replication.maintain()
        assert not topic.state.replication.schedule.runs
        await topic.state.compact()
        topic.abandon()

        await east.restore(backup, is_noticed=True)
        topic = await east.topic()
        await eventually(lambda: topic.state.replication.schedules_compared)

        assert await waiting(east) == [local]


async def test_delayed_messages_do_not_wait_for_ever_for_a_peer_that_is_down(tmp_path):
    limits = replace(LIMITS, replication=replace(LIMITS.replication, timeout_s=1))
    async with two_sites(tmp_path, limits) as (east, west):
        await publish_delayed(east, "a")
        await west.stop()
        await east.restore(await east.stop(), is_noticed=True)
        [message] = await waiting(east)

        await (await east.topic()).schedule.move(message.place, 1)

        await until_backlog(east, "a")
