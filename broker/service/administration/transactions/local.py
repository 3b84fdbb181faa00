"""Finds the open transactions and half messages of this broker's topics, without loading any."""

from collections.abc import AsyncIterable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Final, NamedTuple

from broker.access.context import require_principal
from broker.access.control import AccessControl
from broker.access.rules import STATS, Resource
from broker.api.internal_topics import GROUP_TOPICS, TRANSACTION_TOPICS, may_be_internal
from broker.api.transactions import Status, id_text
from broker.features.groups.feature import GROUP
from broker.features.groups.store import pending_offsets
from broker.features.transactions import records
from broker.features.transactions.api import PULSAR_NAMESPACE
from broker.features.transactions.feature import TransactionFeature
from broker.features.transactions.records import CoordinatorRecord
from broker.features.transactions.store import TransactionStore, Unfinished
from broker.service.administration.clients.privacy import may_see_clients
from broker.service.administration.paging import STILL_LISTING, Columns, Rows
from broker.service.administration.topics.loading_topics import STILL_LOADING, loading_or_closing
from broker.service.broker import Broker
from broker.service.doctor import transaction_rules
from broker.service.doctor.findings import LAGGING_S
from broker.service.monitoring.inventory import InventoryTopic
from broker.service.monitoring.usage import base_name
from broker.topic.retention.holds import SUBSCRIPTION, TRANSACTION
from broker.topic.state.subscription_name import group_of
from broker.topic.state.transaction_state import OpenTransaction as Part
from broker.topic.topic import Topic
from magnetar.admin.inspection_values import Finding
from magnetar.admin.pages import PageRequest
from magnetar.admin.transaction_values import OpenTransaction
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.topics import TopicRecord

SHOWN_TOPICS: Final = 20
MAX_HALF_MESSAGES: Final = 1_000
"""The number of half messages that are listed for one partition."""
ROWS_PER_TURN: Final = 500
OPEN: Final = "open"
_STATES: Final = {Status.OPEN: OPEN, Status.COMMITTED: "committing", Status.ABORTED: "aborting"}

COLUMNS: Final = Columns[OpenTransaction](
    lambda one: " ".join((one.id, one.transactional_id, one.user, one.protocol, *one.topics)),
    {
        "id": lambda one: one.id,
        "transactional_id": lambda one: one.transactional_id,
        "user": lambda one: one.user,
        "age": lambda one: -one.begun_ms,
        "timeout": lambda one: one.timeout_ms,
        "state": lambda one: one.state,
    },
)


@dataclass(frozen=True, slots=True)
class TransactionFilter:
    """Selects transactions. An empty field matches all."""

    tenant: str = ""
    namespace: str = ""
    transaction: str = ""
    """An id or a transactional id."""

    def has_name(self, own_id: str, transactional_id: str) -> bool:
        return not self.transaction or self.transaction in (own_id, transactional_id)

    def has_namespace(self, namespace: str) -> bool:
        return self.namespace in ("", namespace) and self.tenant in ("", namespace.split("/")[0])


class _Place(NamedTuple):
    """A topic that the caller may see."""

    namespace: str
    topic: str
    stores_groups: bool
    shows_users: bool


class _Places:
    """Caches what the current principal may see of each topic or partition."""

    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._known: dict[str, _Place | None] = {}

    async def visible(self, names: Iterable[str]) -> list[_Place]:
        found = []
        for name in names:
            if name not in self._known:
                self._known[name] = await self._place(TopicName.parse(name).base)
                if not len(self._known) % ROWS_PER_TURN:
                    await yield_to_loop()
            if place := self._known[name]:
                found.append(place)
        return found

    async def hides_id(self, coordinator: str, transactional_id: str) -> bool:
        """Return whether an ACL denies describing a transactional id."""
        resource = Resource.named(topic=coordinator).with_transactional_id(transactional_id)
        return await self._access.is_denied(require_principal(), STATS, resource) and (
            not await self._access.allows(require_principal(), STATS, resource)
        )

    async def _place(self, name: TopicName) -> _Place | None:
        if not await self._access.allows(require_principal(), STATS, Resource.of(name)):
            return None
        return _Place(
            f"{name.tenant}/{name.namespace}",
            name.full,
            name.local in GROUP_TOPICS,
            await may_see_clients(self._access, name.tenant),
        )


class LocalTransactions:
    """Lists what this broker coordinates, and its share of the unloaded coordinators."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def part(self, wanted: TransactionFilter, page: PageRequest) -> Rows[OpenTransaction]:
        """Return this broker's rows that the current principal may see, up to the page's end."""
        broker = self._broker
        places = _Places(broker.access)
        unloaded = await broker.stored_states.unloaded()
        is_listed = broker.inventory.complete
        busy = await loading_or_closing(broker.registry, TransactionFeature, _is_coordinator)
        coordinators = filter(_may_coordinate, unloaded)
        stored = await broker.stored_states.summaries(coordinators, records.FORMAT, _unfinished_in)
        by_topic = stored.by_topic
        loaded = [topic for topic in broker.registry.all() if not topic.closing]
        for topic in loaded:
            if may_be_internal(topic.name) and (feature := topic.features.get(TransactionFeature)):
                by_topic[topic.name] = [*feature.store.unfinished.values()]
        rows = await _rows_of(chain.from_iterable(by_topic.values()), wanted, places)

        problem = "" if is_listed else STILL_LISTING
        if await places.visible(busy):
            problem = STILL_LOADING
        if await places.visible(stored.unread):
            problem = "it has not read some unloaded coordinators yet"
        for place in await places.visible(one.name for one in unloaded if one.has_schedule):
            if wanted.has_namespace(place.namespace):  # `ScheduleScanner` loads it
                problem = f"{place.topic} may have half messages, and is about to be loaded again"

        half_messages, unlisted = await _half_message_rows(loaded, wanted, places)
        rows += half_messages
        problem = unlisted or problem
        return COLUMNS.part(rows, page, {broker.settings.broker_id: problem} if problem else {})


def _is_coordinator(topic: str) -> bool:
    return may_be_internal(topic) and TopicName.parse(topic).base.local in TRANSACTION_TOPICS


def _may_coordinate(topic: InventoryTopic) -> bool:
    if not _is_coordinator(topic.name):
        return False
    return not topic.unloaded or any(one.kind == TRANSACTION.code for one in topic.unloaded.holds)


def _unfinished_in(_topic: TopicRecord, stored: Sequence[CoordinatorRecord]) -> list[Unfinished]:
    store = TransactionStore()
    for record in stored:
        store.apply(record)
    return [*store.unfinished.values()]


async def _rows_of(
    transactions: Iterable[Unfinished], wanted: TransactionFilter, places: _Places
) -> list[OpenTransaction]:
    rows = []
    for number, transaction in enumerate(transactions, 1):
        if row := await _row_of(transaction, wanted, places):
            rows.append(row)
        if not number % ROWS_PER_TURN:
            await yield_to_loop()
    return rows


async def _row_of(
    transaction: Unfinished, wanted: TransactionFilter, places: _Places
) -> OpenTransaction | None:
    info, own_id = transaction.info, id_text(transaction.info.transaction_id)
    if not wanted.has_name(own_id, info.transactional_id):
        return None
    used = await places.visible([*transaction.participants])
    home = await places.visible([info.coordinator])
    if transaction.participants and not used and not any(place.shows_users for place in home):
        return None
    if info.transactional_id and await places.hides_id(info.coordinator, info.transactional_id):
        return None
    is_pulsars = info.coordinator.startswith(f"persistent://{PULSAR_NAMESPACE}/")
    ranked = [*used, *home] if is_pulsars else [*home, *used]
    if not any(wanted.has_namespace(one.namespace) for one in ranked):
        return None
    topics = [*dict.fromkeys(one.topic for one in used if not one.stores_groups)]
    return OpenTransaction(
        id=own_id,
        namespace=ranked[0].namespace,
        protocol="kafka" if info.transactional_id else "pulsar" if is_pulsars else "grpc",
        state=_STATES[transaction.status],
        transactional_id=info.transactional_id,
        user=info.role if any(one.shows_users for one in ranked) else "",
        begun_ms=info.begun_ms,
        timeout_ms=info.timeout_ms,
        topics=tuple(topics[:SHOWN_TOPICS]),
        topic_count=len(topics),
        commits_offsets=any(one.stores_groups for one in used),
    )


async def _half_message_rows(
    topics: Iterable[Topic], wanted: TransactionFilter, places: _Places
) -> tuple[list[OpenTransaction], str]:
    """Return the wanted half messages, and why some are missing, or "" if none are."""
    rows: list[OpenTransaction] = []
    problem = ""
    for topic in topics:
        if not topic.schedule.count:
            continue
        try:
            found = await _half_messages(topic, wanted, places)
        except MagnetarError as error:
            problem = f"it cannot read the half messages of {topic.name}: {error}"
            continue
        if len(found) > MAX_HALF_MESSAGES:
            problem = f"it lists only {MAX_HALF_MESSAGES:,} half messages of {topic.name}"
        listed = found[:MAX_HALF_MESSAGES]
        rows += (row for row in listed if wanted.has_name(row.id, row.transactional_id))
    return rows, problem


async def _half_messages(
    topic: Topic, wanted: TransactionFilter, places: _Places
) -> list[OpenTransaction]:
    """Return one more than can be listed, if the topic has so many."""
    found = await places.visible([topic.name])
    if not found or not wanted.has_namespace(found[0].namespace):
        return []
    name = TopicName.parse(topic.name)
    undecided = await topic.schedule.half_messages.undecided(name.partition, MAX_HALF_MESSAGES + 1)
    return [
        OpenTransaction(
            f"{name.base.local}@{one.scheduled_id}",
            found[0].namespace,
            "rocketmq",
            OPEN,
            one.message_id,
            begun_ms=one.publish_time_ms,
            topics=(found[0].topic,),
            topic_count=1,
        )
        for one in undecided
    ]


async def findings_of(
    topics: AsyncIterable[Topic], only: str, now_ms: int, limit: int
) -> list[Finding]:
    """Return the findings about old transactions that the statistics of topics do not show.

    With `only`, a topic's full name, the findings about other topics are left out.
    """
    found: list[Finding] = []
    lagging_ms = now_ms - LAGGING_S * 1000
    async for topic in topics:
        for one in topic.log.transactions.open.values():
            if one.info.begun_ms <= lagging_ms and one.status is Status.OPEN:
                found += (
                    transaction_rules.of_pending(one.info, *each, now_ms)
                    for each in sorted(_pending(topic.name, one))
                    if only in ("", base_name(each[0]))
                )
        if topic.schedule.count and only in ("", base_name(topic.name)):
            with suppress(MagnetarError):  # other findings name the bookies that are down
                partition = TopicName.parse(topic.name).partition
                found += (
                    transaction_rules.of_half_message(topic.name, oldest, now_ms)
                    for oldest in await topic.schedule.half_messages.undecided(partition, 1)
                    if oldest.overdue_ms <= lagging_ms
                )
        if len(found) >= limit:
            break
    return found[:limit]


def _pending(topic: str, transaction: Part) -> set[tuple[str, tuple[str, str]]]:
    """Return each topic with a subscription or group that has acknowledged in a transaction."""
    namespace = topic.rpartition("/")[0]
    return {(topic, (SUBSCRIPTION.code, group_of(x.name))) for x in transaction.acknowledged} | {
        (base_name(f"{namespace}/{commit.partition}"), (GROUP.code, offsets.group))
        for offsets in pending_offsets(transaction)
        for commit in offsets.commits
    }
