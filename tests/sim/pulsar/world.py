"""The faults and the final check of the Pulsar workload."""

import random
from dataclasses import dataclass, field, replace

from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import config_with_faults
from tests.sim.loop import SimulationError
from tests.sim.pulsar.broker import PulsarBroker
from tests.sim.pulsar.clients import Consumer, Follower, KeySharedConsumer, Producer
from tests.sim.world import LIVENESS_LIMIT_S, Outcome


@dataclass
class Reference:
    confirmed: list[bytes] = field(default_factory=list)
    received: set[bytes] = field(default_factory=set)
    batched: set[bytes] = field(default_factory=set)
    received_by_key: set[bytes] = field(default_factory=set)
    followed: set[bytes] = field(default_factory=set)
    """What the follower has received since its last seek."""

    @property
    def missing(self) -> list[bytes]:
        complete = self.received - (self.batched - (self.received_by_key & self.followed))
        return [message for message in self.confirmed if message not in complete]


class PulsarWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = random.Random(f"{seed}/pulsar")
        super().__init__(config_with_faults(seed, "pulsar", chance, 5, keep_log=True), keep_trace)
        self.reference = Reference()
        self.broker_processes = [PulsarBroker(self, f"b{n}") for n in range(2)]
        self.brokers = [*self.broker_processes]
        self.producers = [Producer(self, f"p{n}") for n in range(2)]
        self.clients = [*self.producers, Consumer(self, "c0")]
        self.clients += [KeySharedConsumer(self, f"c{n}") for n in (1, 2)]
        self.clients.append(Follower(self, "c3"))

    def run(self) -> Outcome:
        return replace(super().run(), acknowledged=len(self.reference.confirmed))

    def enough_published(self) -> bool:
        return self.healed and len(self.reference.confirmed) >= self.config.publish_target

    def settled(self) -> bool:
        return not any(one.pending for one in self.producers)

    async def drain(self) -> None:
        try:
            await self.within("delivery", LIVENESS_LIMIT_S, lambda: not self.reference.missing)
        except SimulationError:
            lost = self.reference.missing[:5]
            self.violations.append(f"confirmed messages never arrived whole: {lost}")

    async def check(self) -> None:
        """Do nothing, because `drain` has checked that every message arrived."""
