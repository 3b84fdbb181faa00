"""The values workload: a topic that one cluster compacts, and that another joins late or loses."""

import asyncio
import random
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from broker.api.requests import (
    SYSTEM,
    Delivery,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
    Receipt,
    SubscriptionKind,
)
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.topic import Topic
from ledger.position import BEFORE_FIRST
from magnetar.entry import Attribute, Columns, EntryView, encode_batch, indexes_of, parse_prefix
from magnetar.errors import MagnetarError
from tests.sim.log_owner import TOPIC
from tests.sim.sites.broker import SiteBroker
from tests.sim.sites.record import TARGET
from tests.sim.sites.world import FAULT_PHASE_S, Site, SitesWorld

SCENARIOS = (("ab", "restore"), ("abc", "mesh"), ("ab", "late"), ("abc", "ring"))
COMPACTING = "a"
COMMON = "common"
"""The prefix of the keys that all clusters write. Any other key has one writer."""


@dataclass(slots=True)
class Write:
    number: int
    key: str
    is_tombstone: bool
    is_acknowledged: bool = False


class Writes:
    """What was published and delivered, compared with the tables of the clusters."""

    trims = True

    def __init__(self, seed: int) -> None:
        self._chance = random.Random(f"{seed}/values")
        self.names, self.scenario = self._chance.choice(SCENARIOS)
        self.ring = self.scenario == "ring"
        self.sent: list[Write] = []
        self.delivered: dict[str, dict[int, int]] = {name: {} for name in self.names}
        self.violations: list[str] = []

    @property
    def acknowledged(self) -> int:
        return sum(one.is_acknowledged for one in self.sent)

    def new_batch(self, cluster: str) -> list[Write]:
        chance, first = self._chance, len(self.sent)
        for number in range(first, first + chance.randrange(1, 6)):
            if chance.random() < 0.15:
                self.sent.append(Write(number, f"{COMMON}{chance.randrange(2)}", False))
            else:  # the range moves on, so that old keys are never written again
                key = f"{cluster}{number // 40 + chance.randrange(5)}"
                self.sent.append(Write(number, key, chance.random() < 0.3))
        return self.sent[first:]

    def deliver(self, cluster: str, number: int, ordinal: int, *, after_takeover: bool) -> None:
        is_repeated = self.delivered[cluster].setdefault(number, ordinal) != ordinal
        if is_repeated and not after_takeover:  # an acknowledgement may be lost with its owner
            self.violations.append(f"G11 {cluster} delivers {self.sent[number]} twice")

    def check(self, tables: dict[str, dict[str, int]], *, with_common: bool) -> Iterator[str]:
        for key in sorted({one.key for one in self.sent}):
            found = {name: table.get(key) for name, table in tables.items()}
            writes = [one for one in self.sent if one.key == key]
            last = max((at for at, one in enumerate(writes) if one.is_acknowledged), default=-1)
            if key.startswith(COMMON):
                if with_common and len({*found.values()}) > 1:
                    yield f"G11 the clusters disagree about {key}: {found}"
                continue
            possible = {None if one.is_tombstone else one.number for one in writes[max(last, 0) :]}
            if last < 0:
                possible.add(None)
            if len({*found.values()}) > 1 or not possible.issuperset(found.values()):
                yield f"G11 {key} is {found}, and should be one of {possible} everywhere"


class ValuesBroker(SiteBroker):
    """A broker with the cluster's producer and consumer, which run while it has the topic."""

    async def run_clients(self) -> None:
        while True:
            with suppress(MagnetarError), ExitStack() as sessions:
                await self.broker.lookup(SYSTEM, TOPIC)
                if topic := self.broker.registry.get(TOPIC):
                    await self._use(topic, sessions)
            await asyncio.sleep(0.05)

    async def _use(self, topic: Topic, sessions: ExitStack) -> None:
        site, writes = self.world, self.world.sites.record
        waiting: deque[list[Write]] = deque()

        def deliver(deliveries: list[Delivery]) -> None:
            done = []
            for one in deliveries:
                prefix, batch = parse_prefix(one.entry)
                view, skipped = EntryView(batch), int.from_bytes(one.skip, "little")
                picked = indexes_of(int.from_bytes(one.picked, "little"))
                for at, index in enumerate(picked or range(view.count)):
                    done.append(MessagePosition(one.ledger_id, one.entry_id, index))
                    if view.payload(at) and not skipped >> index & 1:
                        writes.deliver(
                            site.name,
                            int(view.payload(at)),
                            prefix.first_ordinal + index,
                            after_takeover=prefix.owner_epoch != topic.log.epoch,
                        )
            asyncio.get_running_loop().call_soon(consumer.acknowledge, done, None, lambda _: None)

        def receipts(found: list[Receipt]) -> None:
            for receipt in found:
                for write in waiting.popleft():
                    write.is_acknowledged = not receipt.error

        request = OpenConsumer(TOPIC, "local", SubscriptionKind.SHARED, InitialPosition.EARLIEST)
        consumer = await topic.open_consumer(request, deliver, lambda _error: None)
        sessions.callback(consumer.close)
        site.subscribed = True
        producer = await topic.publishing.open_producer("p", 0, receipts, lambda _error: None)
        sessions.callback(producer.close)
        is_consuming = False
        while not topic.closing:
            # The compacting cluster's backlog keeps the values until it compacts.
            if not is_consuming and (site.name != COMPACTING or topic.log.compacted_run):
                is_consuming = True
                consumer.add_permits(1 << 20)
            is_member = site.name in site.sites.members
            if site.sites.publishing and is_member and not site.quiet and len(waiting) < 20:
                waiting.append(writes.new_batch(site.name))
                producer.publish(self._batch(waiting[-1]))
            if site.sites.compacting and site.name == COMPACTING and self._random.random() < 0.2:
                await topic.compactor.request()
            if site.name in site.sites.unread and site.served is topic:
                site.sites.tables[site.name] = await _table(topic)
                site.sites.unread.discard(site.name)
            await asyncio.sleep(self._random.choice((0.001, 0.05, 0.2)))

    def _batch(self, writes: list[Write]) -> bytes:
        return encode_batch(
            "p",
            writes[0].number,
            [b"" if one.is_tombstone else self.world.sites.payload(one.number) for one in writes],
            publish_time_ms=self.broker.clock.wall_ms(),
            columns=Columns(
                partition_keys=[one.key for one in writes],
                attributes=[Attribute.NULL_VALUE * one.is_tombstone for one in writes],
            ),
        )


async def _table(topic: Topic) -> dict[str, int]:
    log, after, table = CompactedLog(topic.log), BEFORE_FIRST, {}
    while entries := await log.read(after, 100, 1 << 20):
        for entry in entries:
            view, after = entry.view(), entry.position
            for index in indexes_of(entry.present):
                table.pop(view.partition_key(index), None)
                if payload := view.payload(index):
                    table[view.partition_key(index)] = int(payload)
    return table


class ValuesSite(Site):
    broker_class = ValuesBroker

    def is_at_rest(self) -> bool:
        topic = self.served
        return bool(
            topic
            and not topic.log.pending_entries
            and all(
                one.connected and not one.backlog_messages and one.values_status in ("", "COMPARED")
                for one in topic.replication.peers()
            )
        )


class ValuesWorld(SitesWorld):
    workload = "values"
    record_class = Writes
    site_class = ValuesSite
    liveness_limit_s = 3 * SitesWorld.liveness_limit_s
    """With the smallest tables, one comparison takes 20 s, and a change repeats it at each site."""

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        super().__init__(seed, keep_trace)
        names = self.record.names
        self.members = names if self.record.scenario == "restore" else names[:-1]
        self.compacting = False
        self.tables: dict[str, dict[str, int]] = {}
        self.unread: set[str] = set()
        for site in self._sites:
            site.policies = replace(
                site.policies,
                replication_clusters=",".join(self.members) * (site.name in self.members),
                tombstone_retention_ms=0,
                roll_consumed_idle_ms=100,
            )

    async def _phases(self) -> list[str]:
        sites, writes = self._sites, self.record
        for site in sites:
            await site.prepare()
            site.start()
        await self._until("all clusters serve", lambda: all(one.subscribed for one in sites))
        await self._publish_some()
        await asyncio.sleep(1.5)  # the other clusters delete what they have consumed
        self.compacting = True
        await self._publish_and_delete()
        if writes.scenario == "restore":
            restore, delivered = sites[1].back_up(is_marked=False), dict(writes.delivered["b"])
            await self._publish_and_delete()
            await self._publish_and_delete()
            await restore()
            writes.delivered["b"] = delivered
        else:
            self.members = writes.names
            self._restart()
        self._faults[writes.scenario] += 1
        self.publishing = True
        for site in sites:
            site.injector.schedule(site.config.faults)
        await asyncio.gather(asyncio.sleep(FAULT_PHASE_S), *(self._fault() for _ in range(5)))
        for site in sites:
            site.heal()
        await self._until("enough is published", lambda: writes.acknowledged >= TARGET)
        found = await self._check(with_common=False)
        self._restart()  # new links compare again, as those of a planned failover do
        found += await self._check(with_common=True)
        return [*writes.violations[:10], *found[:10]]

    async def _publish_and_delete(self) -> None:
        await self._publish_some()
        await self._until(
            "the compacting cluster deletes its log",
            lambda: (topic := self._sites[0].served) and not topic.log.managed.entries,
        )

    def _restart(self) -> None:
        for site in self._sites:
            site.stop_everything()
            site.policies = replace(site.policies, replication_clusters=",".join(self.members))
            site.start()

    async def _check(self, *, with_common: bool) -> list[str]:
        await self._come_to_rest()
        self.unread = set(self.record.names)
        await self._until("the tables are read", lambda: not self.unread)
        missing = [
            f"G11 {one.cluster} lacks {one.missing_values} values of {site.name}"
            for site in self._sites
            for one in site.served.replication.peers()
            if with_common and one.missing_values
        ]
        return [*self.record.check(self.tables, with_common=with_common), *missing]
