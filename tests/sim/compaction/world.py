"""The faults, policies and final checks of the compaction workload."""

import random
from dataclasses import replace

from tests.sim.broker_process import BrokerProcess
from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.clients import Follower, Operator, Writer
from tests.sim.compaction.reference import Reference
from tests.sim.config import PlannedFault, draw
from tests.sim.log_owner import TOPIC
from tests.sim.resize.broker import Connection
from tests.sim.resize.world import FAULT_KINDS, Unwatched
from tests.sim.world import LIVENESS_LIMIT_S, Outcome

FAULT_PHASE_S = 6.0


def config_with_faults(
    seed: int, workload: str, chance: random.Random, faults: int, keep_log: bool
):
    """Return the configuration of a cluster that has this many faults in a short time."""
    planned = [
        PlannedFault(at_s, chance.choice(FAULT_KINDS), chance.uniform(0.1, 1.0))
        for at_s in sorted(chance.uniform(0.3, FAULT_PHASE_S - 1) for _ in range(faults))
    ]
    config = replace(
        draw(seed, "cluster"),
        workload=workload,
        faults=planned,
        fault_phase_s=FAULT_PHASE_S,
        delayed_share=0.0,
        hand_offs=False,
        repair=None,
        keep_log=keep_log,
    )
    config.store.delay_max_s = min(config.store.delay_max_s, 0.005)
    config.store.loss_chance = min(config.store.loss_chance, 0.05)
    return config


class CompactingBroker(BrokerProcess):
    def _accept(self, link):
        connection = Connection(self, link)
        return connection.on_message, connection.on_closed


class CompactionWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = random.Random(f"{seed}/compaction")
        config = config_with_faults(seed, "compaction", chance, 7, keep_log=False)
        config.max_ledger_entries = chance.choice((3, 15))
        super().__init__(config, keep_trace)
        self.watch, self.reference = Unwatched(), Reference()
        self.has_published = False
        self.request_share = chance.choice((0.0, 0.5))
        self.policies = replace(
            self.policies,
            compaction_threshold_bytes=chance.choice((300, 3_000)),
            tombstone_retention_ms=chance.choice((0, 3_600_000)),
            roll_consumed_idle_ms=100,
        )
        self.followers = [Follower(self, "s", is_durable=True, starts_s=chance.choice((0, 3, 8)))]
        if self.policies.tombstone_retention_ms:
            self.followers.append(Follower(self, "r", is_durable=False, starts_s=chance.random()))
        self.expires = chance.random() < 0.2
        if self.expires:
            self.followers = []  # they would keep the messages, or miss a tombstone
            self.policies = replace(
                self.policies,
                retention_minutes=-1,
                retention_bytes=1_000,
                retention_deletes_compacted=True,
                compaction_threshold_bytes=5_000,
                tombstone_retention_ms=3_600_000,
            )
        elif chance.random() < 0.4:
            lags = {"compaction_max_lag_ms": 500, "compaction_min_lag_ms": chance.choice((0, 200))}
            self.policies = replace(self.policies, **lags)
        self.operator = Operator(self, "operator-1")
        self.broker_processes = [CompactingBroker(self, f"b{n}") for n in range(2)]
        self.brokers = [*self.broker_processes]
        self.clients = [Writer(self, "p0"), self.operator, *self.followers]

    def run(self) -> Outcome:
        outcome = super().run()
        violations = self.reference.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=self.reference.confirmed)

    def enough_published(self) -> bool:
        return self.has_published

    def settled(self) -> bool:
        return self.reference.confirmed == len(self.reference.sent)

    @property
    def is_compacted(self) -> bool:
        record = self.audit.topics.get(TOPIC)
        run = record and record.compaction.run
        return bool(run) and self.target_reached() and run.horizon == len(self.reference.sent)

    async def drain(self) -> None:
        if self.expires:
            await self.within("all is compacted", LIVENESS_LIMIT_S, lambda: self.is_compacted)
            return
        for what, holds in (
            ("a reader gets the compacted topic", lambda: self.operator.final is not None),
            ("the subscription has no backlog", self._is_consumed),
            ("the log is deleted", lambda: not self.audit.topics[TOPIC].ledgers),
            ("the followers have all values", self._have_all_values),
        ):
            await self.within(what, LIVENESS_LIMIT_S, holds)

    def _is_consumed(self) -> bool:
        broker = self.owner_process().broker
        topic = broker and broker.registry.get(TOPIC)
        subscription = topic and topic.subscription_named("s")
        return bool(subscription) and not subscription.backlog.messages

    def _have_all_values(self) -> bool:
        reference = self.reference
        expected = reference.table_of(range(len(reference.sent)))
        return all(reference.table_of(one.received) == expected for one in self.followers)

    async def check(self) -> None:
        reference = self.reference
        values = reference.table_of(range(len(reference.sent))).values()
        if not self.expires and self.operator.final != sorted(map(int, values)):
            self.violations.append("C2 a new reader gets more or less than the latest values")
        state = self.audit.topics[TOPIC].compaction
        if not self.expires and (state.target or state.unfinished is not None):
            self.violations.append(f"C1 work is left over: {state}")
