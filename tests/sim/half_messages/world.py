"""The faults and final checks of the workload of half messages."""

import random
from dataclasses import replace

from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import CompactingBroker, config_with_faults
from tests.sim.half_messages.clients import Checker, Consumer, Writer
from tests.sim.half_messages.record import Record
from tests.sim.resize.world import Unwatched
from tests.sim.world import LIVENESS_LIMIT_S, Outcome


class HalfMessageWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = random.Random(f"{seed}/half_messages")
        config = config_with_faults(seed, "half_messages", chance, 7, keep_log=True)
        config.schedule_memory_bytes = chance.choice((20_000, 1 << 20))
        super().__init__(config, keep_trace)
        self.watch, self.reference = Unwatched(), Record()
        self.has_published = False
        self.broker_processes = [CompactingBroker(self, f"b{n}") for n in range(2)]
        self.brokers = [*self.broker_processes]
        checkers = [Checker(self, f"o{n}") for n in range(2)]
        self.clients = [Writer(self, "p0"), Consumer(self, "c0"), *checkers]

    def run(self) -> Outcome:
        outcome = super().run()
        violations = self.reference.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=self.reference.confirmed)

    def enough_published(self) -> bool:
        return self.has_published

    def settled(self) -> bool:
        return self.reference.confirmed == self.reference.sent

    def _all_are_decided(self) -> bool:
        owner = self.owner_process()
        topic = owner and owner.broker and owner.broker.registry.get(self.topic)
        return bool(topic) and not topic.schedule.count

    async def drain(self) -> None:
        for what, holds in (
            ("H4 every half message is decided", self._all_are_decided),
            ("H3 every committed message is delivered", lambda: not self.reference.lost()),
        ):
            await self.within(what, LIVENESS_LIMIT_S, holds)

    async def check(self) -> None:
        pass
