"""Finds the bookies that store each fragment of a topic's ledgers."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import zip_longest

from broker.service.administration.cluster.view import ClusterView
from broker.service.administration.operation import reads
from broker.service.administration.topics.routed import RoutedAdministration
from broker.service.administration.topics.stats import UNKNOWN
from ledger.driver import LedgerStore
from magnetar.admin.placement_values import (
    FragmentPlacement,
    LedgerPlacement,
    TopicPlacement,
    check_range,
)
from magnetar.admin.topic_values import LedgerSpace, SpaceReport
from magnetar.errors import EntryUnknown, LedgerNotFound
from magnetar.topic import TopicName
from metadata.batching import in_batches
from metadata.ledgers import LedgerMetadata, LedgerState
from tenants.members import ClusterMembers


class Placement:
    """Combines the owners' lists of ledgers with the ledgers' records."""

    def __init__(
        self,
        topics: RoutedAdministration,
        cluster: ClusterView,
        members: ClusterMembers,
        ledgers: LedgerStore,
    ) -> None:
        self._topics = topics
        self._cluster = cluster
        self._members = members
        self._ledgers = ledgers

    @reads("topics.stats")
    async def of_topic(self, topic: str, *, offset: int, limit: int) -> TopicPlacement:
        check_range(offset=offset, limit=limit)
        report = await self._topics.topics.why_space(topic)
        spaces = sorted(ledgers_of(report), key=lambda item: -item[1].ledger_id)
        placed = in_batches(lambda item: self._place(*item), spaces[offset : offset + limit])
        ledgers = [ledger async for _, ledger in placed if ledger is not None]
        ledgers.sort(key=lambda ledger: (ledger.partition, ledger.ledger_id))
        used = {name for ledger in ledgers for part in ledger.fragments for name in part.bookies}
        bookies = await self._members.bookies()
        running = {bookie.bookie_id for bookie in bookies if bookie.state != "down"}
        return TopicPlacement(
            topic=report.topic,
            ledgers=tuple(ledgers),
            total_ledgers=len(spaces),
            bookies_down=tuple(sorted(used - running)),
        )

    async def _place(self, partition: int, space: LedgerSpace) -> LedgerPlacement | None:
        """Return None for a ledger that was deleted after the owner listed it."""
        ledger = LedgerPlacement(
            ledger_id=space.ledger_id,
            partition=partition,
            use=space.use,
            state=LedgerState.CLOSED.value,
            entries=space.entries,
            size_bytes=space.size_bytes,
            offloaded=space.offloaded,
        )
        record = None if space.store_only else await self._cluster.ledger(space.ledger_id)
        if record is None:
            return ledger if space.offloaded else None
        entries = await self._count_entries(space, record)
        return replace(
            ledger,
            state=record.state.value,
            entries=entries,
            size_bytes=record.length_bytes or space.size_bytes,
            write_quorum=record.write_quorum,
            ack_quorum=record.ack_quorum,
            fragments=tuple(_fragments(record, entries)),
        )

    async def _count_entries(self, space: LedgerSpace, record: LedgerMetadata) -> int:
        if record.state is LedgerState.CLOSED:
            return record.last_entry + 1
        if space.entries != UNKNOWN:
            return max(space.entries, record.fragments[-1].first_entry)  # the record is newer
        try:
            return (await self._ledgers.preview(record.ledger_id)).last_entry + 1
        except EntryUnknown, LedgerNotFound:
            return UNKNOWN


def ledgers_of(report: SpaceReport) -> list[tuple[int, LedgerSpace]]:
    """Return the ledgers of all partitions, each with the number of its partition."""
    return [
        (TopicName.parse(part.topic).partition, ledger)
        for part in report.partitions or (report,)
        for ledger in part.ledgers
    ]


def _fragments(record: LedgerMetadata, entries: int) -> Iterator[FragmentPlacement]:
    for fragment, following in zip_longest(record.fragments, record.fragments[1:]):
        end = following.first_entry if following else entries
        yield FragmentPlacement(
            first_entry=fragment.first_entry,
            entries=UNKNOWN if end == UNKNOWN else end - fragment.first_entry,
            bookies=fragment.ensemble,
        )
