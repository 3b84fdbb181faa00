"""Leaves the topics that an ACL denies out of watches, and follows changes of the ACLs."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass

from broker.access.control import AccessControl, TopicFilter
from broker.access.rules import Resource
from broker.api.requests import CatalogTopic, NotServing, OnEnded, OnTopics, Principal
from magnetar.errors import MagnetarError


@dataclass(slots=True, eq=False)
class FilteredWatch:
    """One client's watch. It reports nothing until it has both its filter and the topics."""

    principal: Principal
    namespace: Resource
    on_topics: OnTopics
    ended: OnEnded
    is_ready: bool = False
    is_visible: TopicFilter | None = None
    topics: list[CatalogTopic] | None = None
    reported: list[CatalogTopic] | None = None

    def report(self, topics: list[CatalogTopic]) -> None:
        """Pass the visible ones of the topics to the client, if they have changed."""
        self.topics = topics
        if self.is_visible is not None:
            topics = [one for one in topics if self.is_visible(one.name)]
        if self.is_ready and topics != self.reported:
            self.reported = [*topics]
            self.on_topics(topics)


class FilteredWatches:
    """The open watches of a broker. `spawn` runs a task until the broker stops."""

    def __init__(
        self, access: AccessControl, spawn: Callable[[Coroutine[object, object, None], str], None]
    ) -> None:
        self._access = access
        self._spawn = spawn
        self._open: dict[FilteredWatch, None] = {}
        self._is_outdated = self._is_refreshing = False
        access.on_change(self._changed)

    async def add(self, watch: FilteredWatch) -> None:
        """Give a watch its filter, and keep that current until `remove`."""
        self._open[watch] = None
        await self._refresh(watch)

    def remove(self, watch: FilteredWatch) -> None:
        self._open.pop(watch, None)

    async def _refresh(self, watch: FilteredWatch) -> None:
        watch.is_visible = await self._access.topic_filter(watch.principal, watch.namespace)
        watch.is_ready = True
        if watch.topics is not None and watch in self._open:
            watch.report(watch.topics)

    def _changed(self) -> None:
        self._is_outdated = True
        if self._open and not self._is_refreshing:
            self._is_refreshing = True
            self._spawn(self._refresh_all(), "the filters of topic watches")

    async def _refresh_all(self) -> None:
        try:
            while self._is_outdated:
                self._is_outdated = False
                for watch in [*self._open]:
                    try:
                        await self._refresh(watch)
                    except MagnetarError as error:
                        watch.is_ready = False
                        watch.ended(NotServing(f"cannot read the ACLs: {error}; try again"))
        finally:
            self._is_refreshing = False
