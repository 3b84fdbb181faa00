"""Finds what uses a topic without being its client, so that it is not deleted as inactive.

A subscription names its dead-letter topic, a share group keeps its position in a subscription, and
a member of a consumer group may have paused. Only the other side knows of such a use.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from broker.api.internal_topics import GROUP_TOPICS, is_temporary_queue
from broker.features.groups.views import SHARE
from broker.service.administration.groups.local import topic_of_partition
from broker.service.administration.routing import Routing
from broker.service.broker import Broker
from magnetar.errors import ConnectionFailed, MagnetarError, ResourceInUse, TopicNotFound
from magnetar.topic import TopicName
from metadata.share_groups import ShareGroupRepository
from metadata.store import MetadataStore
from metadata.topics import TopicRepository
from serverlib.in_turns import in_turns

FRESH_S: Final = 10.0
"""How old a search may be when something is deleted. Otherwise, one serves a whole scan."""
MEMORY_FRESH_S: Final = 60.0
"""The same for non-persistent topics, whose search asks every broker."""
_UNKNOWN: Final = ""

_log = logging.getLogger(__name__)


class TopicUsers:
    """Answers for whole topics. A method raises MagnetarError if it cannot tell."""

    def __init__(self, *, broker: Broker, store: MetadataStore, routing: Routing) -> None:
        self._broker = broker
        self._routing = routing
        self._clock = broker.clock
        self._cached = broker.parts.cached_topics
        self._share_groups = ShareGroupRepository(store)
        self._found: dict[str, tuple[float, dict[str, str]]] = {}
        """The time of each search in this scan, and a user of each topic that it has found."""

    def begin_scan(self) -> None:
        self._found.clear()

    async def is_dead_letter_topic(self, name: TopicName, *, must_be_sure: bool) -> bool:
        """Return whether a subscription of any topic names this one as its dead-letter topic."""
        if name.full in await self._search("records", self._named_in_records, math.inf):
            return True
        if not must_be_sure:
            return False
        sources = await self._search("records", self._named_in_records, FRESH_S)
        if name.full in sources:
            return True
        if _UNKNOWN in sources:
            raise ResourceInUse(f"{sources[_UNKNOWN]} has not been loaded since the upgrade")
        return name.full in await self._search("memory", self._named_in_memory, MEMORY_FRESH_S)

    async def is_share_group(self, name: TopicName, subscription: str) -> bool:
        record = await self._share_groups.get(name.tenant, name.namespace, subscription)
        return name.local in record.topics

    async def has_group(self, name: TopicName, *, must_be_sure: bool) -> bool | None:
        """Return whether a share group or a group's member reads the topic, or None if unknown."""
        namespace = f"{name.tenant}/{name.namespace}"
        try:
            groups = await self._search(namespace, partial(self._read_by_groups, name), FRESH_S)
            if must_be_sure and name.local not in groups:
                search = partial(self._read_by_groups, name, load=True)
                groups = await self._search(f"loaded {namespace}", search, FRESH_S)
        except MagnetarError as error:
            _log.info("checking whether %s has a consumer group was postponed: %s", name, error)
            return None
        return name.local in groups

    async def _search(
        self, key: str, search: Callable[[], Awaitable[dict[str, str]]], max_age_s: float
    ) -> dict[str, str]:
        known = self._found.get(key)
        if known is None or self._clock.monotonic_s() - known[0] > max_age_s:
            found = await search()
            known = self._found[key] = self._clock.monotonic_s(), found
        return known[1]

    async def _named_in_records(self) -> dict[str, str]:
        await self._cached.store.catch_up()
        topics = TopicRepository(self._cached.store)
        sources: dict[str, str] = {}
        async for tenant, namespace in self._cached.namespaces():
            async for source in in_turns(await topics.list(tenant, namespace)):
                summary = await self._cached.summary(source)
                sources |= dict.fromkeys(summary.dead_letter_topics, source)
                if summary.may_name_more:
                    sources[_UNKNOWN] = source
        return sources

    async def _named_in_memory(self) -> dict[str, str]:
        """Ask the owners of non-persistent topics, which have no record."""
        reports, silent = await self._routing.at_every_broker(
            lambda owner, _: owner.inspection.usage("", with_queues=False)
        )
        _require_all(silent)
        sources: dict[str, str] = {}
        async for usage in in_turns([row for report in reports for row in report.topics]):
            source = TopicName.parse(usage.name)
            if source.persistent or is_temporary_queue(source):
                continue
            with suppress(TopicNotFound):
                stats = await self._routing.at_owner(
                    source, lambda owner, full: owner.topics.stats(full)
                )
                for subscription in stats.subscriptions:
                    if target := subscription.dead_letter_topic:
                        sources[TopicName.parse(target).base.full] = source.full
        return sources

    async def _read_by_groups(self, beside: TopicName, *, load: bool = False) -> dict[str, str]:
        """Return a group for each topic of a namespace that has one, by the topic's local name.

        An unloaded coordinator shows no members, and is not listed just after its unload. `load`
        therefore loads the namespace's coordinators first.
        """
        tenant = beside.tenant
        namespace = beside.namespace
        names = (TopicName(True, tenant, namespace, local) for local in GROUP_TOPICS)
        coordinators = [name for name in names if (await self._cached.summary(name.full)).exists]
        if not coordinators:
            return {}
        if load:
            for name in coordinators:
                await self._routing.at_owner(name, lambda owner, full: owner.topics.stats(full))
        reports, silent = await self._routing.at_every_broker(
            lambda owner, _: owner.inspection.groups.coordinated(f"{tenant}/{namespace}/")
        )
        _require_all(silent)
        if problem := next((report.problem for report in reports if report.problem), ""):
            raise ConnectionFailed(f"a broker cannot list its consumer groups yet: {problem}")
        groups: dict[str, str] = {}
        for coordinator in (found for report in reports for found in report.coordinators):
            for row in coordinator.groups:
                if row.members or row.type == SHARE:
                    for topic in row.topics:
                        groups[topic_of_partition(topic)] = row.name
        return groups


def _require_all(silent: tuple[str, ...]) -> None:
    if silent:
        raise ConnectionFailed(f"the brokers {', '.join(silent)} did not respond")
