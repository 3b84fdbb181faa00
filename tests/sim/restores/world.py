"""The restores workload: one backup is restored twice, beside other faults."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ledger.quorum import Quorums
from magnetar.errors import MetadataError
from metadata.paths import bookie_mark
from metadata.restorations import Restorations
from tests.sim.clock import SimClock
from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import config_with_faults
from tests.sim.kafka.world import KafkaBroker
from tests.sim.log_owner import TOPIC
from tests.sim.resize.world import Unwatched
from tests.sim.restores.clients import SUBSCRIPTION, OffsetKeeper, Subscriber, Writer
from tests.sim.restores.record import Record
from tests.sim.world import LIVENESS_LIMIT_S, Outcome

METADATA, ALL_DISKS, UNNOTICED = "restore_metadata", "restore_all_disks", "restore_unnoticed"
RESTORES = 2
MESSAGES_BETWEEN = 60
REFUSED_S = 1.0


class RestoredBroker(KafkaBroker):
    ids_follow_clock = True

    def start(self) -> None:
        if not self.world.is_restoring:
            super().start()


class RestoreWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = self._chance = random.Random(f"{seed}/restores")
        config = config_with_faults(seed, "restores", chance, 4, keep_log=True)
        config.max_ledger_entries = chance.choice((3, 15, 1_000))
        config.quorums, config.garbage_interval_s = Quorums(3, 3, 2), 300.0
        super().__init__(config, keep_trace)
        self._kind = chance.choice((METADATA, METADATA, ALL_DISKS, ALL_DISKS, UNNOTICED))
        self.is_restoring = False
        self.watch, self.reference = Unwatched(), Record(self._kind != UNNOTICED)
        self.broker_processes = [RestoredBroker(self, f"b{n}") for n in range(2)]
        self.brokers = [*self.broker_processes]
        self.writer = Writer(self, "p0")
        self.readers = [Subscriber(self, "c0")]
        if self.reference.checks_offsets:
            self.readers.append(OffsetKeeper(self, "c1"))
        self.clients = [self.writer, *self.readers]

    def run(self) -> Outcome:
        outcome = super().run()
        violations = self.reference.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=self.reference.confirmed)

    async def prepare(self) -> None:
        await super().prepare()
        self._operator = asyncio.ensure_future(self._operate())

    async def _operate(self) -> None:
        marks = {bookie_mark(one.name) for one in self.bookies}
        await self._publish_some(lambda: marks <= self.service.tree.nodes.keys())
        if self._kind != METADATA:
            self._stop_servers()
        tree = self.service.tree.copy()
        disks = [(one, one.machine.snapshot(), one.index.crash(0)) for one in self.bookies]
        self._start_servers()
        for _ in range(RESTORES):
            await self._publish_some(lambda: self._kind != METADATA or self.injector.is_older(tree))
            self.is_restoring = True
            self._stop_servers()
            if self.offloads is not None:
                self.offloads.restored(is_marked=self._kind == ALL_DISKS)
            self.service.tree.set_back(tree)
            self.audit.set_back(self.service.tree)
            for bookie, snapshot, index in disks if self._kind != METADATA else ():
                bookie.set_back(snapshot, index)
            self.reference.restored()
            self.injector.counts[self._kind] += 1
            if self._kind == ALL_DISKS:
                await self._mark_restored()
            await asyncio.sleep(0.1)
            self.is_restoring = False
            self._start_servers()
            await self._first_load()

    async def _first_load(self) -> None:
        """Let the topic load, for which it needs the store once after a restore (O7)."""
        if self.offloads is not None and self.offloads.plan.long_outage_s is not None:
            confirmed = self.reference.confirmed
            await asyncio.sleep(REFUSED_S)
            await self.offloads.serve_until(
                "the topic loads after a restore", lambda: self.reference.confirmed > confirmed + 1
            )

    async def _publish_some(self, is_ready: Callable[[], bool]) -> None:
        enough = self.reference.confirmed + self._chance.randint(1, MESSAGES_BETWEEN)
        await self.within(
            "messages are published between restores",
            LIVENESS_LIMIT_S,
            lambda: self.reference.confirmed >= enough and is_ready(),
        )

    async def _mark_restored(self) -> None:
        while True:
            store = self.service.connect(self.fabric.boot("operator"))
            with suppress(MetadataError):
                await Restorations(store).note_whole(SimClock(self.loop).wall_ms())
                return
            await asyncio.sleep(0.1)

    def _stop_servers(self) -> None:
        for process in self.bookies + self.brokers:
            process.stop(self._chance.random() < 0.3)

    def _start_servers(self) -> None:
        for process in self.bookies + self.brokers:
            self.loop.after(self._chance.uniform(0.0, 0.3), process.start)

    def enough_published(self) -> bool:
        record = self.reference
        return (
            self.healed
            and self._operator.done()
            and record.confirmed >= self.config.publish_target
            and len(record.expected) >= MESSAGES_BETWEEN
        )

    def settled(self) -> bool:
        return not self.writer.pending

    async def drain(self) -> None:
        await self._operator
        await self.within(
            "M19 every message that was published after the last restore is received",
            LIVENESS_LIMIT_S,
            lambda: all(self.reference.expected <= one.received for one in self.readers),
        )
        await self.within("M19 the cursor passes the gaps", LIVENESS_LIMIT_S, self._is_consumed)

    def _is_consumed(self) -> bool:
        owner = self.owner_process()
        topic = owner.broker.registry.get(TOPIC) if owner.running and owner.broker else None
        if topic is None:
            return False
        subscription = topic.state.subscriptions[SUBSCRIPTION]
        return subscription.durable_floor == topic.log.end_ordinal

    async def check(self) -> None:
        """Do nothing, because the record has checked each id and offset when it was seen."""
