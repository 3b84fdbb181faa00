"""The faults, the phases and the final checks of the workload of exchanges and queues."""

import asyncio
import random
from collections.abc import Callable, Iterator
from dataclasses import replace

from broker.api.requests import SYSTEM
from broker.features.queues.routing.names import named_topic, topology_topic
from broker.features.queues.routing.values import QueueState
from magnetar.errors import MagnetarError
from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import config_with_faults
from tests.sim.config import PlannedFault
from tests.sim.loop import SimulationError
from tests.sim.queues.broker import QueueBroker
from tests.sim.queues.clients import NAMESPACE, Clients, Consumer
from tests.sim.queues.history import QUEUES, RANKED, QueueHistory
from tests.sim.resize.world import Unwatched
from tests.sim.world import LIVENESS_LIMIT_S, Outcome

FAULT_PHASE_S = 14.0
COORDINATOR = topology_topic(NAMESPACE).full
SHORT_FAULTS = (
    *("kill_broker", "move_owner", "break_links") * 2,
    *("zombie_owner", "part_broker_bookie", "cut_all_bookies", "hand_off"),
)
LONG_FAULTS = (*("part_brokers", "unaware_owner") * 2, "isolate", "pause_broker")
"""They may outlast a lease."""


class QueueWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = self._chance = random.Random(f"{seed}/queues")
        config = config_with_faults(seed, "queues", chance, 3, chance.random() < 0.5)
        config.fault_phase_s = FAULT_PHASE_S
        config.faults += [
            PlannedFault(
                chance.uniform(0.3, FAULT_PHASE_S - 1),
                chance.choice(SHORT_FAULTS),
                chance.uniform(0.1, 1.0),
            )
            for _ in range(6)
        ] + [
            PlannedFault(at_s + chance.random(), chance.choice(LONG_FAULTS), chance.uniform(1, 5))
            for at_s in (1.0, 8.0)
        ]
        super().__init__(config, keep_trace)
        config.hand_offs = any(one.kind == "hand_off" for one in config.faults)
        self.policies = replace(self.policies, deduplication=chance.random() < 0.5)
        self.watch, self.queues = Unwatched(), QueueHistory()
        self.broker_processes = [QueueBroker(self, f"b{n}") for n in range(3)]
        self.brokers, self.clients = [*self.broker_processes], []
        names = [one.name for one in self.brokers]
        self.consumers_at = {one: chance.sample(names, chance.randint(1, 2)) for one in QUEUES}
        self.administrator = self.brokers[0]
        """The broker whose clients change the topology."""
        self.is_declared = False
        self.renewed: list[str] = []
        self.ranked_until_s = chance.choice((0.0, 6.0, 10.0))
        """From then on, `ranked` collects a backlog for the check of its order."""

    def run(self) -> Outcome:
        outcome, history = super().run(), self.queues
        violations = history.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=history.confirmed)

    async def prepare(self) -> None:
        await super().prepare()
        for process in self.bookies + self.brokers:
            process.start()
        await self.within("the queues are declared", LIVENESS_LIMIT_S, lambda: self.is_declared)
        self._choose_roles()

    def _topics(self) -> list[str]:
        """Leave out interrupted deletions, which a real broker's scan of the topics finishes."""
        audit = self.audit
        names = audit.topics.keys() - audit.deleted_topics
        return sorted(name for name in names if not audit.topics[name].deleting)

    def _choose_roles(self) -> None:
        chance = self._chance
        others = self._topics()
        self.topic = COORDINATOR if chance.random() < 0.5 else chance.choice(others)
        if chance.random() < 0.1:
            self.administrator = chance.choice(self.brokers)
        self.loop.after(0.3, self._choose_roles)

    def enough_published(self) -> bool:
        return self.healed and self.queues.confirmed >= self.config.publish_target

    def settled(self) -> bool:
        return True

    async def drain(self) -> None:
        consumed = tuple(one for one in QUEUES if one != RANKED)
        await until_none(lambda: self.queues.missing(consumed))

    async def check(self) -> None:
        """Kill all brokers. Their successors must finish the changes, and keep the priorities."""
        self.ranked_until_s = 0.0
        for broker in self.broker_processes:
            broker.wants_to_drain = False
            broker.stop()
            broker.start()
        await asyncio.sleep(2.0)
        last = self.broker_processes[0]
        await self.within("a broker starts", LIVENESS_LIMIT_S, lambda: last.broker is not None)
        clients = Clients(last)
        clients.spawn(Consumer(clients, RANKED, is_last=True).run())
        self._unfinished = ["Q4 the topology cannot be read"]
        clients.spawn(self._watch_topology(clients))
        await until_none(self.queues.missing)
        await until_none(lambda: iter(self._unfinished))
        self.queues.check_priorities()

    async def _watch_topology(self, clients: Clients) -> None:
        while self._unfinished:
            await asyncio.sleep(0.2)
            try:
                queues = (await clients.requests.topology(SYSTEM, NAMESPACE)).queues
            except MagnetarError:
                continue
            self._unfinished = [
                f"Q4 {name} stays {one.state.name}"
                for name, one in queues.items()
                if one.state is not QueueState.ACTIVE
            ] + [
                f"Q4 {name} has only one of its topic and its declaration"
                for name in (*QUEUES, *self.renewed)
                if (name in queues) != (named_topic(NAMESPACE, name).full in self._topics())
            ]


async def until_none(problems: Callable[[], Iterator[str]]) -> None:
    for _ in range(int(LIVENESS_LIMIT_S)):
        if (problem := next(problems(), None)) is None:
            return
        await asyncio.sleep(0.5)
    raise SimulationError(problem)
