"""The groups workload: a consumer group that moves between clusters, which all take messages."""

import asyncio
import random
from collections import deque
from contextlib import suppress
from dataclasses import replace

from broker.api.requests import SYSTEM, Receipt
from broker.features.groups.api import Caller, Commit
from broker.features.groups.coordinator import Coordinator, topic_of
from broker.features.groups.feature import Groups
from broker.topic.topic import Topic
from magnetar.entry import encode_batch
from magnetar.errors import MagnetarError
from magnetar.topic import TopicName
from tests.sim.log_owner import TOPIC
from tests.sim.resize.broker import Connection, call
from tests.sim.sites.broker import SiteBroker
from tests.sim.sites.record import TARGET
from tests.sim.sites.world import FAULT_PHASE_S, Site, SitesWorld

GROUP = "g"
PARTITION = TopicName.parse(TOPIC).local
COORDINATOR = TopicName.parse(topic_of(GROUP))
PARTED_S = 8


class Progress:
    """What was published, and what the group has read at any cluster."""

    trims = False

    def __init__(self, seed: int) -> None:
        chance = random.Random(f"{seed}/groups")
        self.names, self.ring = chance.choice((("ab", False), ("ab", False), ("abc", True)))
        self.sent = self.acknowledged = 0
        self.logs: dict[str, dict[int, int]] = {name: {} for name in self.names}
        self.read: set[int] = set()
        self.offsets: dict[str, int] = {}
        """The offset that each cluster's coordinator has last returned."""
        self.has_offset: dict[str, bool] = {}
        self.violations: list[str] = []

    def unread_before(self, cluster: str, offset: int) -> list[int]:
        return [x for at, x in self.logs[cluster].items() if at < offset and x not in self.read]


class GroupsBroker(SiteBroker):
    """Publishes while it owns the topic, and runs the group's client while it coordinates it."""

    def adjusted(self, context):
        return replace(super().adjusted(context), send_offsets=self._send_offsets)

    async def _send_offsets(self, broker, offsets):
        return await call(
            self.network, broker.address, lambda there: there.broker.offset_mirror.receive(offsets)
        )

    def _accept(self, link):
        connection = Connection(self, link)
        return connection.on_message, connection.on_closed

    async def run_clients(self) -> None:
        await asyncio.gather(self._repeat(self._use_topic), self._repeat(self._use_group))

    async def _repeat(self, work) -> None:
        while True:
            with suppress(MagnetarError):
                await work()
            await asyncio.sleep(0.05)

    async def _use_topic(self) -> None:
        site, progress = self.world, self.world.sites.record
        if not site.subscribed:
            await self.broker.lookup(SYSTEM, TOPIC)
        if (topic := self.broker.registry.get(TOPIC)) is None:
            return
        site.subscribed, waiting = True, deque()

        def receipts(found: list[Receipt]) -> None:
            progress.acknowledged += sum(waiting.popleft() * (not one.error) for one in found)

        producer = await topic.publishing.open_producer("p", 0, receipts, lambda _error: None)
        try:
            while not topic.closing:
                if site.sites.publishing and len(waiting) < 20:
                    first = progress.sent
                    progress.sent += self._random.randrange(1, 7)
                    waiting.append(progress.sent - first)
                    values = [b"%d" % one for one in range(first, progress.sent)]
                    producer.publish(encode_batch("p", first, values, publish_time_ms=1))
                await self._note_log(topic)
                await asyncio.sleep(self._random.choice((0.05, 0.2)))
        finally:
            producer.close()

    async def _note_log(self, topic: Topic) -> None:
        log = self.world.sites.record.logs[self.world.name]
        if len(log) < topic.log.end_ordinal:
            for one in await topic.open_fetcher().read(len(log), 1 << 20):
                view, indexes = one.messages()
                log.update((one.offsets[at], int(view.payload(at))) for at in indexes)

    async def _use_group(self) -> None:
        world, name = self.world.sites, self.world.name
        topic = await self.broker.parts.leaders.open_hidden(COORDINATOR)
        coordinator, progress = topic.features.open(Groups).open_coordinator(), world.record
        commit = (await coordinator.offsets(GROUP)).get(PARTITION)
        offset = progress.offsets[name] = commit.offset if commit else 0
        progress.has_offset[name] = commit is not None
        if not world.is_resetting and (skipped := progress.unread_before(name, offset)):
            progress.violations.append(f"K10 the offset {offset} in {name} skips {skipped[:5]}")
        if world.reset_to is not None and name == world.resetter:
            await self._commit(coordinator, world.reset_to)
            world.reset_to = None
        elif name == world.deleter:
            await coordinator.delete(GROUP)
            world.deleter = ""
        elif name in world.readers and offset < len(log := progress.logs[name]):
            end = self._random.randint(offset + 1, min(offset + 12, len(log)))
            progress.read.update(log[at] for at in range(offset, end))
            await self._commit(coordinator, end)

    async def _commit(self, coordinator: Coordinator, offset: int) -> None:
        created_ms = (await self.broker.parts.leaders.describe(TopicName.parse(TOPIC))).created_ms
        await coordinator.commit(GROUP, Caller(), [Commit(PARTITION, created_ms, offset)])


class GroupsSite(Site):
    broker_class = GroupsBroker

    def is_at_rest(self) -> bool:
        topic = self.served
        return bool(
            topic
            and not topic.log.pending_entries
            and len(self.sites.record.logs[self.name]) == topic.log.end_ordinal
            and not topic.replication.unfinished_peers()
        )


class GroupsWorld(SitesWorld):
    workload = "groups"
    record_class = Progress
    site_class = GroupsSite

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        super().__init__(seed, keep_trace)
        self.readers = ""
        """The clusters in which the group runs."""
        self.resetter, self.reset_to, self.is_resetting = "a", 0, False
        self.deleter = ""
        """The cluster that is about to delete the group."""
        for site in self._sites:
            site.policies = replace(site.policies, replicate_subscriptions=True)

    async def _phases(self) -> list[str]:
        sites, progress = self._sites, self.record
        for site in sites:
            await site.prepare()
            site.start()
        await self._until(
            "all clusters have the group",
            lambda: all(one.served and one.served.state.replication.groups for one in sites),
        )
        self.publishing = True
        for site in sites:
            site.injector.schedule(site.config.faults)
        await asyncio.gather(self._move(FAULT_PHASE_S), *(self._fault() for _ in range(5)))
        for site in sites:
            site.heal()
        await self._until("enough is published", lambda: progress.acknowledged >= TARGET)
        self.readers = ""
        await self._come_to_rest()
        await self._read_to_the_end()
        await self._reset()
        await self._read_to_the_end()
        await self._use_after_deletion()
        return progress.violations[:10]

    async def _move(self, seconds: float) -> None:
        for _ in range(4):
            self.readers = self._chance.choice((*self.record.names, self.record.names))
            await asyncio.sleep(seconds / 4)

    async def _read_to_the_end(self) -> None:
        progress = self.record
        self.readers = self._chance.choice(progress.names)
        await self._until(
            "the group is at the end in all clusters",
            lambda: all(progress.offsets[name] == len(log) for name, log in progress.logs.items()),
        )
        self.readers = ""

    async def _reset(self) -> None:
        """Reset the group while translated offsets may still be on their way."""
        progress = self.record
        self.resetter = self._chance.choice(progress.names)
        log = progress.logs[self.resetter]
        offset = self._chance.randrange(len(log))
        self.is_resetting, self.reset_to = True, offset
        progress.read = {log[at] for at in range(offset)}
        await self._until(
            "K11 all clusters follow a reset",
            lambda: not any(progress.unread_before(*one) for one in progress.offsets.items()),
        )
        await asyncio.sleep(4)
        self.is_resetting = False

    async def _use_after_deletion(self) -> None:
        """Commit in one cluster before it learns that another has deleted the group."""
        progress = self.record
        deleter, user = self._chance.sample(progress.names, 2)
        for other in progress.names.replace(deleter, ""):
            self.part(deleter, other, PARTED_S)
        self.deleter = deleter
        await self._until("the group is deleted", lambda: not progress.has_offset[deleter])
        await asyncio.sleep(PARTED_S / 2)
        self.resetter, self.reset_to = user, len(progress.logs[user])
        await self._until(
            "K12 a group that was used after its deletion returns to all clusters",
            lambda: all(progress.has_offset.values()),
        )
