"""Searches all partitions of a topic in turn, and then the dead letters of its subscriptions."""

import heapq
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from zlib import crc32

from broker.access.context import require_principal
from broker.access.control import AccessControl
from broker.access.rules import SEARCH, Resource
from broker.service.administration.limits import (
    PAGE_ITEMS,
    PAGE_ITEMS_MAX,
    PEEK_BYTES,
    SEARCH_STEP_S,
)
from broker.service.administration.messages.stored_messages import size_of
from broker.service.administration.operation import reads
from broker.service.administration.routing import Owner, Routing
from broker.service.administration.search.criteria import Criteria
from broker.service.administration.search.page_token import SearchState
from broker.service.administration.search.values import (
    PartitionMatches,
    SearchPosition,
    SearchQuery,
)
from broker.service.administration.topics.catalog import AdministeredCatalog
from magnetar.admin.inspection_values import SearchPage
from magnetar.admin.topic_values import StoredMessage
from magnetar.errors import InvalidArgument, TopicNotFound
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName

Warn = Callable[[str], None]


class TopicSearch:
    """Searches any topic, with the permissions of the current task's principal."""

    def __init__(
        self, routing: Routing, catalog: AdministeredCatalog, access: AccessControl, clock: Clock
    ) -> None:
        self._routing = routing
        self._catalog = catalog
        self._access = access
        self._clock = clock

    @reads("messages.search")
    async def page(
        self,
        topic: str,
        query: SearchQuery,
        *,
        dead_letters: bool = True,
        page_size: int = 0,
        page: str = "",
    ) -> SearchPage:
        """Start a search, or continue it from the token `page`, for about `SEARCH_STEP_S`."""
        if not 0 <= page_size <= PAGE_ITEMS_MAX:
            raise InvalidArgument(f"page_size must be between 1 and {PAGE_ITEMS_MAX:,}")
        Criteria(query)  # reject a malformed query before any topic is loaded
        name, wanted = TopicName.parse(topic), page_size or PAGE_ITEMS
        until_s = self._clock.monotonic_s() + SEARCH_STEP_S
        state = await (
            self._resumed(name, page) if page else self._begun(name, query, dead_letters)
        )
        found: list[StoredMessage] = []
        warnings: list[str] = []
        size_bytes = 0
        partitions = await self._partitions(name, state)
        later: list[str] | None = None if dead_letters else []
        while True:
            if state.partition < len(partitions):
                step = await self._step(name, partitions[state.partition], query, state, wanted)
                found += step.messages
                warnings += step.warnings
                wanted -= len(step.messages)
                size_bytes += sum(map(size_of, step.messages))
            if state.partition >= len(partitions):
                if later is None:
                    later = await self._dead_letter_topics(name, state, warnings.append)
                if not later:
                    return _page(state, found, warnings, "")
                state.dead_letter_topic, state.partition = later.pop(0), 0
                partitions = await self._partitions(name, state)
            if not wanted or size_bytes >= PEEK_BYTES or self._clock.monotonic_s() >= until_s:
                return _page(state, found, warnings, state.token())

    @reads("messages.search")
    async def newest(self, topic: str, count: int, max_data_bytes: int) -> list[StoredMessage]:
        """Return the newest messages of all partitions, newest first."""
        query = SearchQuery(delayed=False, newest=count, max_data_bytes=max_data_bytes)

        async def of_partition(owner: Owner, name: str) -> list[StoredMessage]:
            found: list[StoredMessage] = []
            position = SearchPosition()
            while not position.done:
                step = await owner.inspection.search(name, query, position, count)
                found += step.messages
                position = step.position
            return found

        parts = await self._routing.at_used_partitions(topic, of_partition, lambda _: [])
        return heapq.nlargest(
            count,
            (one for part in parts for one in part),
            key=lambda one: (one.append_timestamp, one.message_id),
        )

    @reads("messages.search")
    async def from_offset(
        self, topic: str, partition: int, offset: int, count: int, max_data_bytes: int
    ) -> PartitionMatches:
        """Return the messages from an offset on. A topic without partitions is partition 0."""
        names = await self._routing.names(topic)
        if partition >= len(names):
            raise InvalidArgument(
                f"{topic} has no partition {partition}; its last one is {len(names) - 1}"
            )
        query = SearchQuery(delayed=False, max_data_bytes=max_data_bytes)

        async def read(owner: Owner, name: str) -> PartitionMatches:
            last = await owner.inspection.search(
                name, replace(query, newest=1), SearchPosition(), 1
            )
            position = replace(last.position, ordinal=offset)
            if position.done:
                return PartitionMatches(position=position)
            return await owner.inspection.search(name, query, position, count)

        try:
            return await self._routing.at_owner(names[partition], read)
        except TopicNotFound:
            if names[partition].partition < 0:
                raise
            return PartitionMatches()  # a partition does not exist until its first use

    @reads("messages.search")
    async def count(self, topic: str, query: SearchQuery) -> int:
        """Return the number of the topic's messages in the query's range of time."""
        return sum(one.total_messages for one in await self._counts(topic, query))

    @reads("messages.search")
    async def may_search(self, topic: str) -> bool:
        return await self._access.allows(require_principal(), SEARCH, Resource.named(topic=topic))

    async def _begun(self, name: TopicName, query: SearchQuery, dead_letters: bool) -> SearchState:
        state = SearchState(await self._topic_id(name))
        counts = await self._counts(name.full, query)
        state.total_messages = sum(one.total_messages for one in counts)
        if dead_letters:
            for other in await self._searchable(name, counts, "", lambda _warning: None):
                with suppress(TopicNotFound):
                    state.total_messages += await self.count(other, replace(query, delayed=False))
        return state

    async def _resumed(self, name: TopicName, page: str) -> SearchState:
        state = SearchState.parse(page)
        if state.topic_id != await self._topic_id(name):
            raise TopicNotFound(
                f"the page token is not from a search of {name.full}, or the topic was deleted and"
                " created again; start a new search"
            )
        if state.dead_letter_topic:
            resource = Resource.named(topic=state.dead_letter_topic)
            await self._access.check(require_principal(), SEARCH, resource)
        return state

    async def _topic_id(self, name: TopicName) -> int:
        created_ms = await self._catalog.created_ms(name.base) if name.persistent else 0
        return crc32(f"{name.full} {created_ms}".encode())

    async def _partitions(self, name: TopicName, state: SearchState) -> list[TopicName]:
        if not state.dead_letter_topic:
            return await self._routing.names(name.full)
        try:
            return await self._routing.names(state.dead_letter_topic)
        except TopicNotFound:
            return []

    async def _step(
        self,
        name: TopicName,
        partition: TopicName,
        query: SearchQuery,
        state: SearchState,
        max_messages: int,
    ) -> PartitionMatches:
        """Search one partition further, and update `state`."""
        if state.dead_letter_topic:
            query = replace(query, delayed=False, failed_in=name.full)
        try:
            step = await self._routing.at_owner(
                partition,
                lambda owner, full: owner.inspection.search(
                    full, query, state.position, max_messages
                ),
            )
        except TopicNotFound:
            if not state.dead_letter_topic and (
                partition.partition < 0 or state.position.created_ms
            ):
                raise
            step = PartitionMatches()  # a partition does not exist until its first use
        state.scanned_messages += step.scanned_messages
        state.not_json_messages += step.not_json_messages
        state.partition += step.position.done
        state.position = SearchPosition() if step.position.done else step.position
        return step

    async def _counts(self, topic: str, query: SearchQuery) -> list[PartitionMatches]:
        return await self._routing.at_used_partitions(
            topic,
            lambda owner, name: owner.inspection.search(name, query, SearchPosition(), 0),
            lambda _: PartitionMatches(),
        )

    async def _dead_letter_topics(
        self, name: TopicName, state: SearchState, warn: Warn
    ) -> list[str]:
        counts = await self._counts(name.full, SearchQuery())
        return await self._searchable(name, counts, state.dead_letter_topic, warn)

    async def _searchable(
        self, name: TopicName, counts: Iterable[PartitionMatches], after: str, warn: Warn
    ) -> list[str]:
        """Return the sorted dead-letter topics after `after` that exist and the caller may read."""
        named = {other for one in counts for other in one.dead_letter_topics if other > after}
        found = []
        for other in await self._catalog.existing_among(sorted(named - {name.base.full})):
            if await self.may_search(other):
                found.append(other)
            elif not after:
                warn(f"dead letters in {other} were not searched: you may not consume that topic")
        return found


def _page(
    state: SearchState, found: list[StoredMessage], warnings: list[str], token: str
) -> SearchPage:
    scanned = state.scanned_messages
    total = max(state.total_messages, scanned) if token else scanned
    return SearchPage(tuple(found), token, scanned, total, state.not_json_messages, tuple(warnings))
