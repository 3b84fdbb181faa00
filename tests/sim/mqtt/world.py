"""The faults, the phases and the final checks of the MQTT workload."""

import asyncio
import random
from dataclasses import replace

from broker.settings import MqttLimits
from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import config_with_faults
from tests.sim.config import PlannedFault
from tests.sim.mqtt.broker import MqttBroker
from tests.sim.mqtt.clients import Deserter, Mortal, Publisher, Resident, Subscriber, Visitor
from tests.sim.mqtt.history import ALONE, EXACT, MIXED, RECONNECT_TIMEOUT_S, WILLS, MqttHistory
from tests.sim.mqtt.retained import Dashboard, Sensor
from tests.sim.queues.world import LONG_FAULTS, SHORT_FAULTS, until_none
from tests.sim.resize.world import Unwatched
from tests.sim.world import LIVENESS_LIMIT_S, Outcome

FAULT_PHASE_S = 10.0


class MqttWorld(ClusterWorld):
    topic = "persistent://public/default/mqtt"
    broker_type = MqttBroker

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = random.Random(f"{seed}/mqtt")
        config = config_with_faults(seed, "mqtt", chance, 3, keep_log=False)
        config.fault_phase_s = FAULT_PHASE_S
        config.max_ledger_entries = chance.choice((5, 15, 40))
        kinds = chance.choices((*SHORT_FAULTS, "hand_off"), k=7)
        config.faults += [
            PlannedFault(chance.uniform(0.3, FAULT_PHASE_S - 1), kind, chance.uniform(0.1, 1.0))
            for kind in kinds
        ]
        config.faults.append(
            PlannedFault(chance.uniform(1, 7), chance.choice(LONG_FAULTS), chance.uniform(1, 3))
        )
        super().__init__(config, keep_trace)
        config.hand_offs = "hand_off" in kinds
        self.policies = replace(
            self.policies,
            deduplication=chance.random() < 0.5,
            roll_consumed_idle_ms=100,
            retention_minutes=1,
            retention_bytes=0,
        )
        self.group_stalls = chance.random() < 0.3
        """Whether `exact` withholds PUBCOMP until the heal, and so lags with an empty queue."""
        queued = 1 if self.group_stalls else chance.choice((1, 4, 20))
        self.limits = MqttLimits(
            reconnect_timeout_s=RECONNECT_TIMEOUT_S,
            queued_per_session=queued,
            retained_bytes=chance.choice((4, 16, 32)) << 10,
        )
        self.watch, self.mqtt = Unwatched(), MqttHistory()
        self.broker_processes = [self.broker_type(self, f"b{n}") for n in range(3)]
        self.brokers = [*self.broker_processes]
        self.publishers = [Publisher(self, f"p{n}") for n in range(2)]
        exact, mixed = (f"$share/{one}/data/#" for one in (EXACT, MIXED))
        self.subscribers = [
            *(Subscriber(self, name, name, "data/#", WILLS) for name in ALONE),
            *(Subscriber(self, f"e{n}", EXACT, exact) for n in range(2)),
            *(Subscriber(self, f"x{n}", MIXED, mixed, qos=1, is_clean=n > 0) for n in range(2)),
            Deserter(self, "deserter", MIXED, mixed, qos=1),
        ]
        self.visitor = Visitor(self, "visitor")
        mortals = [Mortal(self, f"m{n}") for n in range(2)]
        self.clients = [*self.publishers, *self.subscribers, self.visitor, *mortals]
        self.residents = [Resident(self, f"r{n}") for n in range(2)]
        self.clients += self.residents
        self.sensor, self.dashboard = Sensor(self, "sensor"), Dashboard(self, "dashboard")
        self.clients += [self.sensor, self.dashboard]

    @property
    def is_subscribed(self) -> bool:
        return all(one.is_subscribed for one in self.subscribers)

    def run(self) -> Outcome:
        outcome, history = super().run(), self.mqtt
        violations = history.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=history.confirmed)

    async def prepare(self) -> None:
        await super().prepare()
        for process in self.bookies + self.brokers + self.subscribers:
            process.start()
        await self.within("all have subscribed", LIVENESS_LIMIT_S, lambda: self.is_subscribed)

    def enough_published(self) -> bool:
        return self.healed and self.mqtt.confirmed >= self.config.publish_target

    def settled(self) -> bool:
        return not any(one.in_flight for one in (*self.publishers, self.sensor))

    async def drain(self) -> None:
        await until_none(self.mqtt.missing)
        for resident in self.residents:
            await until_none(resident.missing)

    async def check(self) -> None:
        """Kill all brokers. Their successors must repeat nothing, and keep what is retained."""
        for broker in self.broker_processes:
            broker.wants_to_drain = False
            broker.stop()
            broker.start()
        killed_s = self.loop.time()
        await self.within(
            "T1 all retained messages arrive",
            LIVENESS_LIMIT_S,
            lambda: self.visitor.visited_s > killed_s,
        )
        await self.within(
            "T8 a read of all states ends",
            LIVENESS_LIMIT_S,
            lambda: self.dashboard.read_s > killed_s,
        )
        await asyncio.sleep(2.0)
        self.mqtt.check_wills()
