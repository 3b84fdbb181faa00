"""The brokers and the checks of the Kafka workload."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from broker.protocols.handler import HandlerContext
from broker.protocols.kafka.connection import KafkaConnection
from broker.protocols.kafka.produce_turn import ProduceTurn
from magnetar.runtime.network import Address
from tests.sim.cluster_world import ClusterWorld
from tests.sim.compaction.world import CompactingBroker, config_with_faults
from tests.sim.kafka.clients import (
    KAFKA_PORT,
    CommitInterrupter,
    Consumer,
    Mover,
    PartitionMover,
    Producer,
)
from tests.sim.kafka.resets import Resetter, StoppingConsumer
from tests.sim.loop import SimulationError
from tests.sim.network import Side
from tests.sim.pulsar.broker import Transport
from tests.sim.world import LIVENESS_LIMIT_S, Outcome


async def serve_kafka(process) -> None:
    context = HandlerContext("", process.broker, None, (), None)

    def accept(link: Side):
        connection = KafkaConnection(context, set(), ProduceTurn())
        connection.connection_made(Transport(link))
        return connection.data_received, lambda: connection.connection_lost(None)

    await process.network.listen(Address(process.name, KAFKA_PORT), accept)


class KafkaBroker(CompactingBroker):
    async def main(self) -> None:
        await super().main()
        await serve_kafka(self)


@dataclass
class Reference:
    """Each offset has one value, for producers and consumers alike."""

    log: dict[int, bytes] = field(default_factory=dict)
    confirmed: int = 0
    committed: int = 0
    """The highest offset that was ever committed."""
    violations: list[str] = field(default_factory=list)
    commit_generations: list[int] = field(default_factory=list)
    _floor: int = 0
    """The highest confirmed commit since a member last got the offset of a reset."""
    _reset_offsets: set[int] = field(default_factory=set)
    _resets_seen: int = 0
    _commits_sent: int = 0
    _newest_confirmed: int = 0
    """The number of the last commit that was confirmed, in the order of sending."""
    _reset_after: int | None = None
    """The number of commits that were sent before the last confirmed reset."""

    def confirm(self, first: int, values: list[bytes]) -> None:
        self.confirmed += len(values)
        self._note(dict(enumerate(values, first)))

    def read(self, offset: int, values: dict[int, bytes]) -> None:
        # A reset may point into a batch, which is returned whole.
        first = min(values) if offset in self._reset_offsets and offset in values else offset
        if [*values] != [*range(first, first + len(values))]:
            self.violations.append(f"a fetch from {offset} returned the offsets {[*values]}")
        self._note(values)

    def committing(self, offset: int) -> Callable[[], None]:
        """Note a member's request. Return what to call when it is confirmed."""
        self._commits_sent += 1
        number = self._commits_sent
        seen = self._resets_seen

        def confirmed() -> None:
            self._newest_confirmed = max(self._newest_confirmed, number)
            self.committed = max(self.committed, offset)
            if seen == self._resets_seen:
                self._floor = max(self._floor, offset)

        return confirmed

    def watch_commits(self) -> Callable[[], bool]:
        """Return a function that tells whether a commit was sent and confirmed from now on."""
        sent = self._commits_sent
        return lambda: self._newest_confirmed > sent

    def member_committed(self, generation: int, *, after: list[int]) -> None:
        """Check a confirmed commit against the generations that committed before it was sent."""
        if max(after, default=generation) > generation:
            self.violations.append(f"K5 generation {generation} committed after {max(after)}")
        self.commit_generations.append(generation)

    def resetting(self, offset: int) -> Callable[[], None]:
        """Note an operator's request. Return what to call when it is confirmed."""
        self._reset_offsets.add(offset)
        return partial(setattr, self, "_reset_after", self._commits_sent)

    def fetching(self) -> Callable[[int], None]:
        """Return the check for the response to a request for the group's offset, sent now."""
        floor, seen, reset_after = self._floor, self._resets_seen, self._reset_after

        def check(offset: int) -> None:
            if offset in self._reset_offsets:
                self._floor, self._resets_seen = 0, self._resets_seen + 1
            elif reset_after == self._commits_sent:
                self.violations.append(f"K5 a confirmed reset is lost: the offset is {offset}")
            elif offset < floor and seen == self._resets_seen:
                self.violations.append(f"the commit of {floor} went back to {offset}")

        return check

    def _note(self, values: dict[int, bytes]) -> None:
        for offset, value in values.items():
            if (known := self.log.setdefault(offset, value)) != value:
                self.violations.append(f"offset {offset} has both {known!r} and {value!r}")

    def check_order(self) -> None:
        expected = Counter()
        for offset, value in sorted(self.log.items()):
            producer, number = value.split(b"/")
            if int(number) != expected[producer]:
                self.violations.append(f"offset {offset} has {value!r}, not {expected[producer]}")
                return
            expected[producer] += 1


class KafkaWorld(ClusterWorld):
    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        chance = random.Random(f"{seed}/kafka")
        super().__init__(config_with_faults(seed, "kafka", chance, 7, keep_log=True), keep_trace)
        self.policies = replace(self.policies, deduplication=chance.random() < 0.5)
        self.reference = Reference()
        self.broker_processes = [KafkaBroker(self, f"b{n}") for n in range(2)]
        self.brokers = [*self.broker_processes]
        self.producers = [Producer(self, f"p{n}", n) for n in range(2)]
        has_resets = random.Random(f"{seed}/resets").random() < 0.4
        moves_coordinator = random.Random(f"{seed}/coordinator").random() < 0.8
        self.consumers_stop = False
        self.clients = [
            *self.producers,
            *((StoppingConsumer if has_resets else Consumer)(self, f"c{n}") for n in range(2)),
            (Mover if moves_coordinator else PartitionMover)(self, "operator-1"),
            *([Resetter(self, "operator-2")] if has_resets else []),
        ]
        if not has_resets and random.Random(f"{seed}/interrupted commits").random() < 0.4:
            self.clients.append(CommitInterrupter(self, "operator-2"))

    def run(self) -> Outcome:
        outcome = super().run()
        violations = self.reference.violations[:10] + outcome.violations
        return replace(outcome, violations=violations, acknowledged=self.reference.confirmed)

    def enough_published(self) -> bool:
        return self.healed and self.reference.confirmed >= self.config.publish_target

    def settled(self) -> bool:
        resetters = (one for one in self.clients if isinstance(one, Resetter))
        return not any(x.pending for x in self.producers) and not any(
            x.resets_left for x in resetters
        )

    async def drain(self) -> None:
        reference = self.reference
        try:
            await self.within(
                "the last commit",
                LIVENESS_LIMIT_S,
                lambda: reference.committed > max(reference.log),
            )
        except SimulationError:
            self.violations.append(
                f"the group stopped at {reference.committed} of {len(reference.log)}"
            )

    async def check(self) -> None:
        self.reference.check_order()
