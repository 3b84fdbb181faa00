"""Background work on a broker's loaded topics.

It runs periodic maintenance and applies changed policies. It also resumes dispatch that was paused
because the metadata store did not respond.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import batched, count
from typing import Final

from broker.cluster.ownership.memory_topics import MemoryTopics
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.peers.directory import PeerDirectory
from broker.settings import BrokerLimits
from broker.topic.deadlines import ROUNDS_FOR_WORK
from broker.topic.log.tail_cache import TailCache
from broker.topic.topic import Topic
from ledger.managed_log import LogPolicy
from ledger.quorum import Quorums
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.store import MetadataStore, SessionState
from serverlib.background_work import BackgroundWork
from tenants.kafka_replicas import effective_ack_quorum
from tenants.policies import TopicPolicies
from tenants.resolver import PolicyResolver

SILENCE_SHARE: Final = 2 / 3
"""The fraction of the session timeout after which a silent metadata store stops exclusive dispatch.

Exclusive dispatch promises that only one consumer receives the messages. It must stop before the
session expires, because another broker may then serve the topic too.
"""
TOPICS_PER_STEP: Final = 2
"""A round of maintenance is spread over its interval in steps of this many topics."""
MIN_PAUSE_S: Final = 0.005
"""Steps that would be closer together are joined."""
MAINTAINED_AT_ONCE: Final = 64
"""The most topics in one turn of the event loop, as when a busy broker's round is late."""
MAX_POSTPONED_S: Final = 60
"""How long periodic maintenance may wait while many topics are loading, as in a takeover."""

_log = logging.getLogger(__name__)


class SessionGate:
    """Allows delivery to an exclusive consumer only while the metadata store has responded
    recently.

    After a long silence, this broker's session may have expired. Another broker may then own the
    topic, and deliver to a second consumer.
    """

    __slots__ = ("_has_refused", "_store")

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._has_refused = False

    @property
    def open(self) -> bool:
        if self._is_session_fresh():
            return True
        self._has_refused = True
        return False

    def has_reopened(self) -> bool:
        """Return True once after anyone found the gate closed, however briefly, if it is open."""
        if self._has_refused and self._is_session_fresh():
            self._has_refused = False
            return True
        return False

    def _is_session_fresh(self) -> bool:
        store = self._store
        if store.state is SessionState.CONNECTED:
            silence_s = store.silence_s()
            return silence_s == 0 or silence_s < store.session_timeout_s * SILENCE_SHARE
        return (
            store.state is SessionState.SUSPENDED
            and store.silence_s() < store.session_timeout_s * SILENCE_SHARE
        )


class Maintenance:
    """Runs periodic maintenance on the loaded topics, and calls `unload` for each idle topic."""

    def __init__(
        self,
        store: MetadataStore,
        gate: SessionGate,
        registry: TopicRegistry,
        memory: MemoryTopics,
        resolver: PolicyResolver,
        background: BackgroundWork,
        limits: BrokerLimits,
        unload: Callable[[Topic], Awaitable[None]],
        peers: PeerDirectory,
        cache: TailCache,
        level: Callable[[], int],
    ) -> None:
        self._store = store
        self._gate = gate
        self._registry = registry
        self._memory = memory
        self._resolver = resolver
        self._background = background
        self._clock = background.clock
        self._limits = limits
        self._unload = unload
        self._level = level
        self._peers = peers
        self._cache = cache
        self.policy_changes = 0
        self._running: list[asyncio.Task[None]] = []
        self._maintaining: dict[str, asyncio.Task[None]] = {}
        self._policies_task: asyncio.Task[None] | None = None
        self._policies_stale = False

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._running = [
            loop.create_task(self._maintain_forever(), name="maintenance"),
            loop.create_task(self._reopen_gate_forever(), name="gate"),
        ]

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The tasks to cancel when the broker stops."""
        policies = [] if self._policies_task is None else [self._policies_task]
        return [*self._running, *self._maintaining.values(), *policies]

    def wake_all(self) -> None:
        """Wake all dispatchers, so that dispatch resumes after a metadata outage."""
        for topic in self._registry.all():
            topic.wake_dispatch()

    def policies_changed(self) -> None:
        self.policy_changes += 1
        self.follow_policies()

    def follow_policies(self) -> None:
        """Schedule an update of the policies of all loaded topics."""
        if self._policies_task is None or self._policies_task.done():
            self._policies_task = asyncio.get_running_loop().create_task(self._follow_policies())
        else:
            self._policies_stale = True

    async def maintain(self, topic: Topic) -> None:
        """Run the topic's periodic maintenance, or unload the topic.

        The topic is unloaded if it is idle. It is also unloaded if this cluster has become a
        standby for the topic, because a standby cluster must refuse producers.
        """
        try:
            if topic.closing:
                return  # the task that is closing the topic also releases it
            if topic.memory is None and self._is_idle(topic):
                await self._finish_due_work(topic)
            if self._is_idle(topic) or self._enters_standby(topic):
                await self._unload(topic)
            elif topic.memory is None or await self._memory.keep_or_leave(topic):
                await topic.maintain()
        except MagnetarError as error:
            _log.warning("%s: maintenance was postponed: %s", topic.name, error)
        finally:
            self._maintaining.pop(topic.name, None)

    def _is_idle(self, topic: Topic) -> bool:
        idle_s = self._clock.monotonic_s() - topic.last_used_s
        return not (topic.closing or topic.needs_owner) and idle_s >= self._limits.idle_unload_s

    async def _finish_due_work(self, topic: Topic) -> None:
        """Do what the next scan would load the topic for. If that fails, the scan retries."""
        try:
            for _ in range(ROUNDS_FOR_WORK):
                if self._is_idle(topic) and topic.deadlines.is_due:
                    await topic.maintain()
        except MagnetarError as error:
            _log.warning("%s: maintenance was postponed: %s", topic.name, error)

    async def _maintain_forever(self) -> None:
        level = self._level()
        left_s = self._limits.maintenance_interval_s
        for turn in count():
            await self._clock.sleep(left_s)
            before, level = level, self._level()
            if level != before:
                self.policies_changed()
            left_s = await self._maintain_all(turn)

    async def _maintain_all(self, turn: int) -> float:
        """Spread one round over the interval, and return how much of the interval is left."""
        clock, interval_s = self._clock, self._limits.maintenance_interval_s
        postponed_until_s = clock.monotonic_s() + MAX_POSTPONED_S
        await self._begin_step(postponed_until_s)
        began_s = clock.monotonic_s()
        names = [topic.name for topic in self._registry.all()]  # keeps no unloaded topic alive
        stride = 1 + len(names) // self._limits.maintained_unused_topics
        for number, name in enumerate(names):
            if number % TOPICS_PER_STEP == 0:
                pause_s = began_s + interval_s * number / len(names) - clock.monotonic_s()
                if pause_s >= MIN_PAUSE_S:
                    await clock.sleep(pause_s)
                    began_s += await self._begin_step(postponed_until_s)
            self._visit(name, has_turn=(number + turn) % stride == 0)
            if number % MAINTAINED_AT_ONCE == MAINTAINED_AT_ONCE - 1:
                await yield_to_loop()
        return max(began_s + interval_s - clock.monotonic_s(), 0.0)

    async def _begin_step(self, postponed_until_s: float) -> float:
        """Evict old messages, wait while many topics load, and return how long that wait took."""
        await self._cache.evict_before(self._clock.wall_ms() - self._limits.tail_cache_age_ms)
        before_s = self._clock.monotonic_s()
        await self._background.wait_for_loads(max_wait_s=postponed_until_s - before_s)
        return self._clock.monotonic_s() - before_s

    def _visit(self, name: str, *, has_turn: bool) -> None:
        if (topic := self._registry.get(name)) is not None:
            topic.sample_traffic(self._clock.monotonic_s())
            if has_turn or topic.in_use:
                self._maintain_soon(topic)

    async def _reopen_gate_forever(self) -> None:
        while True:
            await self._clock.sleep(self._store.session_timeout_s / 12)
            if self._gate.has_reopened():
                self.wake_all()

    async def _follow_policies(self) -> None:
        """Apply the current policies to all topics.

        A topic keeps its old policies if the new ones cannot be read.
        """
        self._policies_stale = True
        while self._policies_stale:
            self._policies_stale = False
            topics = self._registry.all()
            for some in batched(topics, MAINTAINED_AT_ONCE, strict=False):
                await all_done(map(self._follow_policies_of, some))

    async def _follow_policies_of(self, topic: Topic) -> None:
        if not await self._memory.keep_or_drop(topic):
            return
        try:
            policies = await self._resolver.resolve(TopicName.parse(topic.name))
        except MagnetarError as error:
            _log.warning(
                "%s: cannot read the policies, keeping the old ones: %s", topic.name, error
            )
            return
        topic.follow(policies, log_policy(policies))
        topic.standby = topic.standby and policies.standby(self._peers.own_name)
        if self._enters_standby(topic):
            self._maintain_soon(topic)

    def _enters_standby(self, topic: Topic) -> bool:
        """Return whether this cluster became a standby for the topic after loading the topic.

        A standby cluster refuses producers, so the caller must then unload the topic. Unloading
        completes the pending publishes, and makes the clients look up the topic again.
        """
        return not topic.standby and bool(topic.policies.standby(self._peers.own_name))

    def _maintain_soon(self, topic: Topic) -> None:
        """Maintain the topic in its own task, so that slow bookies do not delay other topics."""
        if topic.name not in self._maintaining:
            task = asyncio.get_running_loop().create_task(self.maintain(topic))
            self._maintaining[topic.name] = task


def log_policy(policies: TopicPolicies) -> LogPolicy:
    """Return the part of a topic's policies that applies to its log."""
    return LogPolicy(
        Quorums(policies.ensemble_size, policies.write_quorum, effective_ack_quorum(policies)),
        policies.max_ledger_bytes,
        policies.max_ledger_entries,
        policies.max_ledger_age_ms,
    )
