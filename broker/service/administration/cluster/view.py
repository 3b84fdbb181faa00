"""Combines the reports of all brokers with the metadata, for the console and for diagnoses."""

import asyncio
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

from broker.access.context import acting_as, require_principal
from broker.access.rules import STATS, Resource
from broker.api.requests import SYSTEM
from broker.service.administration.cluster.events import stored_events
from broker.service.administration.operation import reads
from broker.service.administration.other_brokers import BRIEF_TIMEOUT_S
from broker.service.administration.routing import Owner, Routing, Silent
from broker.service.broker import Broker
from broker.service.doctor.disk_rules import DamagedLedger
from broker.service.doctor.server_rules import OlderObjects, Servers
from broker.service.monitoring.history import INTERVAL_MS, KEPT_MS, BrokerSample, sum_of_brokers
from broker.service.monitoring.topic_history import OwnerHistory, SeriesKey
from broker.service.monitoring.topic_samples import TopicSample, sum_of_owners
from broker.service.monitoring.usage import TopicUsage, whole_topics
from ledger.offload.generations import Generations
from ledger.repair.roster import Roster
from magnetar.admin.values import BookieInfo
from magnetar.errors import LedgerNotFound, MetadataError, NotFound
from magnetar.ids import BookieId, LedgerId
from metadata.bookie_marks import marks_of
from metadata.bookies import ANY_LEDGER, BookieRepository
from metadata.ledgers import LedgerMetadata, LedgerRepository, LedgerState
from metadata.original import OriginalRepository
from metadata.partitioned_topics import (
    AnyTopicRecord,
    PartitionedTopicRecord,
    PartitionedTopicRepository,
)
from metadata.store import MetadataStore, SessionState
from metadata.topics import all_topics
from metadata.unclaimed_ledgers import Claim, UnclaimedLedgers
from tenants.members import bookie_info

SAMPLING_MS: Final = 1_000
"""How long after its time a sample may still be missing at some broker."""
BOOKIE_CENSUS_WAIT_S: Final = 2.0
MIN_STEPS: Final = 10
MAX_STEPS: Final = 120
MAX_PARTITION_STEPS: Final = 20_000
"""A history of many partitions has fewer steps, so that the product stays near this."""


class ClusterUsage(NamedTuple):
    topics: list[TopicUsage]
    silent_brokers: tuple[str, ...]
    """The brokers that sent no report. Their share of the topics is missing."""
    complete: bool
    """False while a broker is still reading the records of its share."""

    @property
    def has_all_topics(self) -> bool:
        return self.complete and not self.silent_brokers

    @property
    def unknown_topics(self) -> list[str]:
        """The listed topics that lack figures."""
        return [one.name for one in self.topics if not one.known]

    @property
    def is_exact(self) -> bool:
        """Whether sums over the topics are more than lower bounds."""
        return self.has_all_topics and not self.unknown_topics


class ClusterHistory(NamedTuple):
    samples: list[BrokerSample]
    latest: dict[str, BrokerSample]
    """The newest sample of each broker."""
    silent: Silent


class TopicHistory(NamedTuple):
    samples: list[TopicSample]
    times_ms: range
    silent_brokers: tuple[str, ...]


class ClusterView:
    def __init__(self, broker: Broker, store: MetadataStore, routing: Routing) -> None:
        self._broker = broker
        self._store = store
        self._routing = routing
        self._bookies = BookieRepository(store)
        self._ledgers = LedgerRepository(store)
        self._unclaimed = UnclaimedLedgers(store)
        self._histories: dict[str, dict[int, BrokerSample]] = {}
        """The samples fetched so far, by broker and time. They outlive the broker's process."""

    @reads("cluster.diagnose")
    async def usage(self, prefix: str = "") -> ClusterUsage:
        """List the topics below `prefix` that the caller may see, without loading any."""
        # A broker that has just started may not know any broker yet, not even itself.
        has_joined = self._broker.directory.get(self._broker.settings.broker_id) is not None
        reports, silent = await self._routing.at_every_broker(
            lambda broker, _name: broker.inspection.usage(prefix, with_queues=False)
        )
        topics = whole_topics(row for report in reports for row in report.topics)
        members = Counter[str]()
        for report in reports:
            members.update(report.group_members)
        if members:
            topics = [one._replace(consumers=one.consumers + members[one.name]) for one in topics]
        return ClusterUsage(topics, silent, has_joined and all(one.complete for one in reports))

    @reads("cluster.state")
    async def history(self) -> ClusterHistory:
        """Return the last hour of the whole cluster."""

        async def fetch(broker: Owner, name: str) -> str:
            fetched = await broker.inspection.history(max(self._histories.get(name, ()), default=0))
            self._histories.setdefault(name, {}).update((one.time_ms, one) for one in fetched)
            return name

        now_ms = self._broker.clock.wall_ms()
        _, silent = await self._routing.at_every_broker(fetch)
        self._histories = {
            name: kept
            for name, samples in self._histories.items()
            if (kept := {at: one for at, one in samples.items() if abs(now_ms - at) <= KEPT_MS})
        }
        samples = sum_of_brokers(one.values() for one in self._histories.values())
        return ClusterHistory(
            [one for one in samples if one.time_ms <= now_ms - SAMPLING_MS],
            {name: one[max(one)] for name, one in self._histories.items()},
            silent,
        )

    @reads("topics.stats")
    async def topic_history(
        self, topics: Collection[str], key: SeriesKey, span_ms: int
    ) -> TopicHistory:
        """Return the sum of a series over topics that the principal is known to be allowed."""
        records = await self._records_of(topics)
        partitions = sum(
            record.partitions if isinstance(record, PartitionedTopicRecord) else 1
            for record in records.values()
        )
        steps = min(max(MAX_PARTITION_STEPS // max(partitions, 1), MIN_STEPS), MAX_STEPS)
        step_ms = -(-span_ms // (steps * INTERVAL_MS)) * INTERVAL_MS
        now_ms = self._broker.clock.wall_ms()
        times_ms = range(now_ms - span_ms // step_ms * step_ms, now_ms + 1, step_ms)

        async def fetch(broker: Owner, _name: str) -> list[OwnerHistory]:
            async with asyncio.timeout(BRIEF_TIMEOUT_S):
                return await broker.inspection.topic_history(topics, key, times_ms.start, step_ms)

        with acting_as(SYSTEM):  # a permission on a group or queue does not name its topics
            reports, silent = await self._routing.at_every_broker(fetch)
        # The last step includes the owners' current figures, so that it agrees with the statistics.
        histories = (history.until(now_ms) for history in chain(*reports))
        samples = await sum_of_owners(histories, records, times_ms)
        return TopicHistory(samples, times_ms, silent)

    async def _records_of(self, topics: Collection[str]) -> dict[str, AnyTopicRecord]:
        repository = PartitionedTopicRepository(self._store)
        records = {}
        with suppress(MetadataError, TimeoutError):  # the present owners' histories need none
            async with asyncio.timeout(BRIEF_TIMEOUT_S):
                for topic in topics:
                    if topic.startswith("persistent:"):
                        with suppress(NotFound):
                            records[topic] = await repository.read(topic)
        return records

    @property
    def is_metadata_connected(self) -> bool:
        return self._store.state is SessionState.CONNECTED

    @reads("cluster.get")
    async def servers(self, census_wait_s: float) -> Servers:
        """Read the state of the servers. Raises MetadataError."""
        running = {one.bookie_id: one for one in await self._bookies.list()}
        roster = Roster(running, leaving=frozenset(await self._bookies.leaving()))
        claims, older = await self._unclaimed.claims(), []
        if (restored := self._broker.parts.restored_objects) and (found := restored.latest):
            claims = dict.fromkeys(found.unclaimed, Claim.OPEN) | claims
            now = await Generations.read(self._store)
            older = [
                OlderObjects(generation, size_bytes, generation in now.ancestors)
                for generation, size_bytes in sorted(found.size_bytes.items())
                if now.is_undecided(generation)
            ]
            repository = OriginalRepository(self._store)
            objects = restored.original
            if objects.size_bytes and (original := await repository.read()):
                claims |= dict.fromkeys(
                    objects.unclaimed.keys() - await repository.decided(), Claim.OPEN
                )
                older += [
                    OlderObjects(
                        generation, size_bytes, generation in objects.ancestors, original.cluster_id
                    )
                    for generation, size_bytes in sorted(objects.size_bytes.items())
                    if generation not in original.taken_over_by(now.own)
                ]
        bookies = sorted({*running, *await self._bookies.known()})
        return Servers(
            brokers=self._broker.directory.all(),
            bookies=bookies,
            roster=roster,
            ledgers=await self._broker.ledger_census.counts(roster, census_wait_s),
            unclaimed_ledgers=sum(claim is Claim.OPEN for claim in claims.values()),
            ack_quorum=(await self._broker.resolver.of_cluster()).ack_quorum,
            older_objects=older,
            marks=await marks_of(self._store, bookies),
            down_for_s=await self._down_for_s({*bookies} - running.keys()),
        )

    @reads("cluster.get")
    async def damaged_ledgers(self, servers: Servers) -> dict[LedgerId, DamagedLedger]:
        """Search briefly for the topics of damaged ledgers, among those that the caller may see."""
        bookies = servers.roster.running.values()
        ledger_ids = {one.ledger_id for bookie in bookies for one in bookie.damage} - {ANY_LEDGER}
        ledgers: dict[LedgerId, DamagedLedger] = {}
        if not ledger_ids:
            return ledgers
        with suppress(MetadataError, LedgerNotFound, TimeoutError):
            async with asyncio.timeout(BRIEF_TIMEOUT_S):
                async for record in all_topics(self._store, damaged={}):
                    if (own := ledger_ids.intersection(record.every_ledger)) and (
                        await self._broker.access.allows(
                            require_principal(), STATS, Resource.named(topic=record.name)
                        )
                    ):
                        for ledger_id in own:
                            ledger, _ = await LedgerRepository(self._store).get(ledger_id)
                            ledgers[ledger_id] = DamagedLedger(
                                record.name,
                                ledger_id in record.state_ledgers,
                                ledger.last_entry if ledger.state is LedgerState.CLOSED else None,
                            )
        return ledgers

    async def _down_for_s(self, down: set[BookieId]) -> dict[BookieId, float]:
        events = await stored_events(self._store) if down else []
        changes = (one for one in events if one.kind in ("bookie_joined", "bookie_left"))
        ordered = sorted(changes, key=lambda one: (one.time_ms, one.kind == "bookie_left"))
        last = {BookieId(one.subject): one for one in ordered}
        now_ms = self._broker.clock.wall_ms()
        return {
            name: (now_ms - event.time_ms) / 1000
            for name, event in last.items()
            if name in down and event.kind == "bookie_left"
        }

    @reads("cluster.get")
    async def bookie_usage(self) -> list[BookieInfo]:
        """Return all bookies with their ledgers and space, sorted by id."""
        servers = await self.servers(BOOKIE_CENSUS_WAIT_S)
        bookies = []
        for name in servers.bookies:
            running = servers.roster.running.get(name)
            mark = servers.marks.get(name)
            bookie = replace(
                bookie_info(name, running, mark),
                ledgers=servers.ledgers.by_bookie[name] if servers.ledgers else None,
                stored_bytes=mark.stored_bytes if mark else None,
            )
            if running is not None and running.total_bytes:
                bookie = replace(
                    bookie, free_bytes=running.free_bytes, total_bytes=running.total_bytes
                )
            bookies.append(bookie)
        return bookies

    @reads("topics.stats")
    async def ledger(self, ledger_id: int) -> LedgerMetadata | None:
        """Return a ledger's record. The caller must know that the principal may see its topic."""
        try:
            return (await self._ledgers.get(LedgerId(ledger_id)))[0]
        except LedgerNotFound:
            return None
