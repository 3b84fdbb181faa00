"""Backups of three real brokers with TLS and access control, while everything changes."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from uuid import uuid4

import pytest

from ledger.backup.participant import CutStep
from ledger.backup.verification import Verification
from magnetar import AuthenticationToken
from magnetar.errors import AlreadyClosed
from metadata.backups import BackupState, DeferredLedgers
from metadata.zookeeper.store import ZooKeeperStore
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.backing_up import BACKUP_LIMITS, ended, restore
from tests.broker.backup_fixtures import backlog
from tests.broker.tls_clients import client, topic_of
from tests.broker.world import world
from tests.certificates import Authority
from tests.memory_objects import MemoryObjects
from tests.support.cluster import InProcessCluster
from tests.zookeeper_server import zookeeper

__all__ = ["zookeeper"]
pytestmark = pytest.mark.extended


class Site:
    """Three brokers with a topic each, and a client that knows which messages are confirmed."""

    def __init__(self, stack, cluster, tls):
        self._stack = stack
        self._cluster = cluster
        self._tls = tls
        self.store = MemoryObjects()
        self.sessions = cluster.sessions
        self.confirmed = {}

    async def broker(self, name):
        limits = replace(BACKUP_LIMITS, max_pause_s=2, retry_delay_s=0.05)
        started = self._cluster.broker(
            name, access=access(), tls=self._tls, object_store=self.store, backup=limits
        )
        self._stack.enter_context(suppress(AlreadyClosed))  # if it was killed
        return await self._stack.enter_async_context(started)

    async def start(self):
        first = await self.broker("b1")
        token = AuthenticationToken(KEY.sign({"sub": "root"}))
        self.client = await self._stack.enter_async_context(
            client(first, self._tls, authentication=token)
        )
        # The exchanges stay at this broker, since each move makes them wait for a lease.
        await self.client.admin.queues.create("first")
        self.nodes = [first, await self.broker("b2"), await self.broker("b3")]
        self.producers = {}
        for number, node in enumerate(self.nodes):
            topic = await topic_of(node, f"kept{number}", first)
            await self.client.admin.subscriptions.create(topic, "s")
            self.producers[topic] = await self.client.create_producer(topic)
            self.confirmed[topic] = 0
            await self.publish(topic)

    async def publish(self, topic):
        await self.producers[topic].send(b"%d" % self.confirmed[topic])
        self.confirmed[topic] += 1

    async def back_up(self, **options):
        """Return the backup, and the number of messages that it must have in each topic."""
        confirmed = dict(self.confirmed)
        await self.client.admin.backups.start(**options)
        result = await ended(self.nodes[0])
        assert (result.state, result.error) == (BackupState.COMPLETE, "")
        return result, confirmed

    async def check(self, result, confirmed):
        repository = self.nodes[0].broker.parts.backups.repository()
        for summary in (await repository.list()).backups:
            assert not await Verification(repository, summary).run()
        async with world() as other:
            await restore(other, self.store, result.backup_id)
            copy = await other.broker()
            for topic, messages in confirmed.items():
                found = await backlog(copy, topic=topic)
                assert found == [b"%d" % one for one in range(max(len(found), messages))]

    def at_first_pause(self, node, action):
        participant = node.broker.parts.cut_participant
        handle = participant.handle

        async def interrupted(request):
            if request.step is CutStep.PAUSE:
                participant.handle = handle
                await action()
            return await handle(request)

        participant.handle = interrupted


@pytest.fixture(params=["embedded", "zookeeper"])
async def site(request, tmp_path, monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    async with AsyncExitStack() as stack:
        connect = None
        if request.param == "zookeeper":
            address = request.getfixturevalue("zookeeper").address
            connect = partial(ZooKeeperStore.connect, address, f"/backups-{uuid4().hex}", 20.0)
        cluster = await stack.enter_async_context(InProcessCluster(connect=connect))
        made = Site(stack, cluster, Authority(tmp_path).issue("broker"))
        await made.start()
        yield made


@asynccontextmanager
async def repeating(*steps):
    """Repeat each step with growing numbers. Yield how often each has been done."""
    rounds, is_running = [0] * len(steps), True

    async def repeat(at, step):
        while is_running:
            await step(rounds[at])
            rounds[at] += 1

    async with asyncio.TaskGroup() as tasks:
        for at, step in enumerate(steps):
            tasks.create_task(repeat(at, step))
        yield rounds
        is_running = False


async def test_backups_are_whole_while_topics_come_go_move_and_resize(site):
    admin = site.client.admin

    async def publish(_):
        await asyncio.gather(*map(site.publish, site.confirmed))

    async def create_and_delete(number):
        topic = f"brief-{number % 2}"
        await admin.topics.create(topic, partitions=number % 3)
        await admin.subscriptions.create(topic, "s")
        async with await site.client.create_producer(topic) as producer:
            await producer.send(b"x")
        await admin.subscriptions.delete(topic, "s")
        await admin.topics.delete(topic, force=True)

    async def queue(number):
        await admin.queues.create(f"q{number}", durable=bool(number % 2), auto_delete=True)
        await admin.queues.delete(f"q{number}")

    async def move(number):
        await admin.brokers.drain(name := f"b{2 + number % 2}")
        await admin.brokers.resume(name)

    async def resize(number):
        await admin.topics.create(topic := f"resized-{number}", partitions=2)
        async with await site.client.create_producer(topic) as producer:
            await producer.send(b"x")
        await admin.topics.resize(topic, 1 + 2 * (number % 2))

    backups = []
    async with (
        asyncio.timeout(120),
        repeating(publish, create_and_delete, queue, move, resize) as rounds,
    ):
        while len(backups) < 4 or min(rounds) < 3:
            backups.append(await site.back_up(keep=3))
    for one in backups[-3:]:
        await site.check(*one)
    await site.back_up()
    assert not [one async for one in DeferredLedgers(site.sessions["b1"]).list()]


async def test_a_broker_joins_freezes_or_dies_during_the_pause(site):
    _, second, third = site.nodes

    async def die():
        await site.sessions["b3"].close()
        dying.append(asyncio.create_task(third.abort()))
        await asyncio.Event().wait()

    dying = []
    for node, action in (
        (second, lambda: site.broker("b4")),
        (second, asyncio.Event().wait),
        (third, die),
    ):
        await asyncio.gather(*map(site.publish, site.confirmed))
        site.at_first_pause(node, action)
        await site.check(*await site.back_up())
    await asyncio.gather(*dying)
