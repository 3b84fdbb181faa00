"""Loads unused topics that need maintenance.

Retention and message expiry also apply to topics that no broker has loaded, and a topic's last
owner may have left work unfinished. Hashing therefore assigns each topic to one broker. The broker
slowly scans its assigned topics, and loads a topic if it needs maintenance. Regular maintenance
then does the work and unloads the topic again.

The scan reads through the cache. It asks the metadata store again before it acts on a topic.
"""

from __future__ import annotations

import logging
import math
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

from broker.cluster.ownership.cached_topics import CachedTopics
from broker.cluster.ownership.claims import RELEASED, Claims
from broker.cluster.ownership.ownership import Ownership, preferred
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BrokerLimits
from broker.topic.compaction.ages import expiry_ms
from broker.topic.compaction.compactor import dirty_bytes, threshold_bytes
from broker.topic.retention.offloader import to_free, to_upload
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.brokers import BrokerDirectory
from metadata.levels import OFFLOAD
from metadata.partitioned_topics import PartitionedTopicRecord, PartitionedTopicRepository
from metadata.store import MetadataStore
from metadata.topics import NO_LEDGER_ID, TopicRecord, TopicRepository
from metadata.unloaded_state import UnloadedState
from serverlib.in_turns import in_turns
from tenants.policies import UNLIMITED, BacklogQuotaPolicy, TopicPolicies
from tenants.resolver import PolicyResolver
from tenants.timestamps import max_ahead_ms

REVISIT_MS = 24 * 3_600_000
"""How long to wait before loading a topic for maintenance again, if the last load freed no
space.
"""

_log = logging.getLogger(__name__)

Visit = Callable[[str], Awaitable[object]]
"""A function that takes a full topic name, and loads the topic or finishes its deletion."""


class TopicScanner:
    """Scans this broker's share of all topics, and loads those that need maintenance."""

    def __init__(
        self,
        store: MetadataStore,
        cached: CachedTopics,
        resolver: PolicyResolver,
        registry: TopicRegistry,
        ownership: Ownership,
        directory: BrokerDirectory,
        broker_id: str,
        open_topic: Visit,
        finish_deletion: Visit,
        clock: Clock,
        limits: BrokerLimits,
        claims: Claims,
        *,
        can_offload: bool = False,
    ) -> None:
        self._can_offload = can_offload
        self._cached = cached
        self._cached_topics = TopicRepository(cached.store)
        self._cached_records = PartitionedTopicRepository(cached.store)
        self._topics = TopicRepository(store)
        self._resolver = resolver
        self._registry = registry
        self._ownership = ownership
        self._directory = directory
        self._broker_id = broker_id
        self._open_topic = open_topic
        self._finish_deletion = finish_deletion
        self._clock = clock
        self._limits = limits
        self._claims = claims
        self._partitioned = PartitionedTopicRepository(store)
        self._ending: set[str] = set()
        """The partitioned topics that were being deleted during the last scan."""
        self._visited: OrderedDict[str, tuple[int, int]] = OrderedDict()
        self.visits = 0
        """The number of topics loaded only for maintenance."""
        self.remove_drained: Visit | None = None
        """Deletes a shrunk topic's drained partitions. `broker.service.administration` sets it."""
        self.expire: Callable[[], Awaitable[None]] | None = None
        """Deletes inactive topics and subscriptions. `broker.service.administration` sets it."""

    async def run(self, finish_partitioned: Visit | None) -> None:
        """Scan periodically until cancelled."""
        while True:
            await self._clock.sleep(self._limits.topic_scan_interval_s)
            try:
                await self.scan(finish_partitioned)
                if self.expire is not None:
                    await self.expire()
            except MagnetarError as error:
                _log.info("checking unused topics was postponed: %s", error)
            except Exception:
                _log.exception("checking unused topics failed")

    async def scan(self, finish_partitioned: Visit | None = None) -> None:
        """Scan once. Raises MetadataError.

        `finish_partitioned` resumes the interrupted deletion of a partitioned topic.
        """
        seen, self._ending = self._ending, set()
        async for name in self._mine():
            await self._clock.sleep(1 / self._limits.topic_scan_reads_per_second)
            try:
                if not await self._may_be_due(name):
                    continue
                record = await self._topics.peek(name.full)
            except InvalidArgument:
                await self._check_partitioned(name, finish_partitioned, is_stuck=name.full in seen)
                continue  # its partitions are listed separately
            except MagnetarError as error:
                _log.info("%s was not checked; trying again in the next scan: %s", name, error)
                continue
            try:
                if await self._is_due(name, record, self._topics):
                    await self._visit(name, record)
            except MagnetarError as error:
                _log.info("%s was not loaded; trying again in the next scan: %s", name, error)

    async def _may_be_due(self, name: TopicName) -> bool:
        record = await self._cached_records.read(name.full)
        if isinstance(record, PartitionedTopicRecord):
            return record.deleting or record.current_layout.partitions < record.partitions
        is_claimed = name.full in self._claims.names  # an outdated record must not end a claim
        return is_claimed or await self._is_due(name, record, self._cached_topics)

    async def _check_partitioned(
        self, name: TopicName, finish: Visit | None, *, is_stuck: bool
    ) -> None:
        """Delete a partitioned topic's drained partitions, or resume its stuck deletion.

        `is_stuck` means that the previous scan also found the topic being deleted.
        """
        try:
            record = await self._partitioned.read(name.full)
            if not isinstance(record, PartitionedTopicRecord):
                return
            if not record.deleting:
                if self.remove_drained and record.current_layout.partitions < record.partitions:
                    await self.remove_drained(name.full)
                return
            self._ending.add(name.full)
            if is_stuck and finish is not None:
                _log.info("resuming the deletion of %s", name)
                await finish(name.full)
        except MagnetarError as error:
            _log.info("deleting %s or its partitions was postponed: %s", name, error)

    async def _mine(self) -> AsyncIterator[TopicName]:
        """Yield the topics that this broker must check for maintenance.

        A topic qualifies if hashing assigns it to this broker, or if its record may still name this
        broker as the owner. Topics that are loaded here are skipped.
        """
        gone = set(self._claims.names)
        await self._cached.store.catch_up()
        async for tenant, namespace in self._cached.namespaces():
            async for full in in_turns(await self._cached_topics.list(tenant, namespace)):
                gone.discard(full)
                mine = full in self._claims.names or self._is_preferred(full)
                if mine and self._registry.get(full) is None:
                    yield TopicName.parse(full)
        self._claims.names -= gone

    def _is_preferred(self, full: str) -> bool:
        chosen = preferred(full, self._directory.all())
        return chosen is not None and chosen.broker_id == self._broker_id

    async def _is_due(self, name: TopicName, record: TopicRecord, topics: TopicRepository) -> bool:
        """Return whether this broker must load the topic now, or finish its deletion."""
        if self._registry.is_busy_with(name.full):
            return False
        owner = record.owner
        if owner is not None and owner.incarnation == RELEASED:
            owner = None
        has_ledgers = record.pages or record.ledgers or record.every_ledger
        alive = None if owner is None else await self._ownership.owner_alive(owner)
        if alive is not None and alive.broker_id == self._broker_id:
            # The topic failed here or could not be released, so other brokers skip it.
            return bool(record.deleting or has_ledgers)
        self._claims.names.discard(name.full)
        if alive is not None or not self._is_preferred(name.full):
            return False
        if owner is not None and has_ledgers:
            return True  # the owner died, and may have left work unfinished
        if record.deleting or record.doomed_ledgers or record.has_schedule:
            return True
        if record.compaction.target:
            return True
        return await self._is_due_by_policies(name, record, topics)

    async def _is_due_by_policies(
        self, name: TopicName, record: TopicRecord, topics: TopicRepository
    ) -> bool:
        """Return whether an unowned topic may have data to offload, delete or compact."""
        has_runs = record.compaction.run is not None or record.compaction.owed.ledgers
        if record.oldest_ledger == NO_LEDGER_ID and not has_runs:
            return False
        if record.unloaded is None and name.full not in self._visited:
            return True  # an older release unloaded it, without recording its backlogs
        if record.pages:
            record, _ = await topics.get(name.full)
        policies = await self._cached.policies(name)
        now_ms = self._clock.wall_ms()
        if (self._can_offload and self._resolver.format_level() >= OFFLOAD) and (
            to_upload(record, policies, now_ms) or to_free(record, policies, now_ms)
        ):
            return True
        dues_ms = [
            *dues_ms_of(record, policies),
            *_compaction_dues_ms(record, policies, now_ms),
            *_compacted_expiry_dues_ms(record, policies, now_ms),
        ]
        oldest, visited_ms = self._visited.get(name.full, (NO_LEDGER_ID, 0))
        if oldest != record.oldest_ledger or now_ms - visited_ms >= REVISIT_MS:
            visited_ms = 0
        return any(visited_ms < due_ms <= now_ms for due_ms in dues_ms)

    async def _visit(self, name: TopicName, record: TopicRecord) -> None:
        self._visited[name.full] = (record.oldest_ledger, self._clock.wall_ms())
        self._visited.move_to_end(name.full)
        while len(self._visited) > self._limits.topics:
            self._visited.popitem(last=False)
        self.visits += 1
        await (self._finish_deletion if record.deleting else self._open_topic)(name.full)
        await self._clock.sleep(1 / self._limits.topic_scan_loads_per_second)


def dues_ms_of(record: TopicRecord, policies: TopicPolicies) -> list[int]:
    """Return the times at which maintenance may be able to free space in an unloaded topic.

    The times are in ms since the epoch. They follow from the policies for retention,
    TTL and backlog quota. Data that was deletable for any other reason was deleted before the topic
    was unloaded.
    """
    dues_ms: list[int] = []
    if not record.ledgers or policies.expiry_suspended:
        return dues_ms
    oldest = record.ledgers[0]
    since_ms = oldest.last_append_ms or oldest.closed_ms
    if policies.retention_ms != math.inf:
        dues_ms.append(since_ms + int(policies.retention_ms))
        if policies.kafka_configs:
            dues_ms.append(dues_ms[-1] + max_ahead_ms(policies))
    if policies.retention_bytes != UNLIMITED and (
        sum(one.size_bytes for one in record.ledgers[1:]) >= policies.retention_bytes
    ):
        dues_ms.append(since_ms)
    if policies.message_ttl_ms:
        dues_ms.append(since_ms + policies.message_ttl_ms)
    if policies.backlog_quota_policy is BacklogQuotaPolicy.EVICT_OLDEST:
        if policies.backlog_quota_age_ms != UNLIMITED:
            dues_ms.append(since_ms + policies.backlog_quota_age_ms)
        if policies.backlog_quota_bytes != UNLIMITED:
            dues_ms.append(since_ms)
    return dues_ms


def _compaction_dues_ms(record: TopicRecord, policies: TopicPolicies, now_ms: int) -> Iterator[int]:
    """Yield the times at which compaction is due. It is due now if a message's age is unknown."""
    run = record.compaction.run
    known = record.unloaded or UnloadedState(0)
    if record.compaction.owed.ledgers:  # their clients expire only while the topic is loaded
        yield 1
    last_compacted = (NO_LEDGER_ID, -1) if run is None else run.last_entry
    uncompacted = [
        one for one in record.ledgers if (one.ledger_id, one.entries - 1) > last_compacted
    ]
    uncompacted_bytes = sum(ledger.size_bytes for ledger in uncompacted)
    if 0 < threshold_bytes(policies, run) <= uncompacted_bytes:
        yield uncompacted[-1].closed_ms
        yield uncompacted[-1].closed_ms + policies.compaction_min_lag_ms
    if dirty_bytes(policies, run) <= uncompacted_bytes:
        for wait_ms in (policies.max_ledger_age_ms, policies.compaction_min_lag_ms):
            yield uncompacted[-1].closed_ms + wait_ms
    if policies.compaction_max_lag_ms:
        lag_ms = max(policies.compaction_max_lag_ms, policies.compaction_min_lag_ms)
        if uncompacted:
            oldest_ms = known.oldest_uncompacted_ms
            yield oldest_ms + lag_ms if oldest_ms else now_ms
        if run is not None and record.compaction.erased_below < run.horizon:
            yield run.compacted_ms


def _compacted_expiry_dues_ms(
    record: TopicRecord, policies: TopicPolicies, now_ms: int
) -> Iterator[int]:
    """Yield the times at which compacted messages expire, or `now_ms` if their age is unknown."""
    run = record.compaction.run
    known = record.unloaded or UnloadedState(0)
    if run is not None and policies.expires_compacted and not policies.expiry_suspended:
        if UNLIMITED < policies.retention_bytes < run.size_bytes:
            yield run.compacted_ms
        if (age_ms := expiry_ms(policies)) != math.inf:
            oldest_ms = known.oldest_compacted_ms
            yield oldest_ms + int(age_ms) if oldest_ms else now_ms
