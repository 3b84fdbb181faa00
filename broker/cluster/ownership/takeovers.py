"""Handles a loaded topic that changes owners while its old owner may still be running."""

import asyncio
from contextlib import suppress

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.topic.topic import Topic
from magnetar.errors import MagnetarError, NotFound
from metadata.brokers import BrokerDirectory
from metadata.store import Cancel, KnownVersion, MetadataStore
from metadata.topics import Owner, TopicRepository


class TakeoverWatch:
    """Handles a topic changing owners while its former owner may still be running.

    If another broker has taken a topic from this broker, the topic is closed here at once.

    If this broker has taken a topic, the former owner may still be delivering its messages.
    Subscriptions that must not be served by two brokers at once are paused until that owner is
    gone.
    """

    def __init__(
        self,
        store: MetadataStore,
        topics: TopicRepository,
        registry: TopicRegistry,
        directory: BrokerDirectory,
    ) -> None:
        self._store = store
        self._topics = topics
        self._registry = registry
        self._directory = directory
        self._watches: dict[str, Cancel] = {}
        self._former_owners: dict[str, Owner] = {}

    def watch(self, topic: Topic, mine: Owner, written: KnownVersion) -> None:
        """Close the topic as soon as its metadata record names another owner.

        `mine` identifies this broker's ownership, and `written` returns the version of its last
        write. Safety does not depend on this watch, because the new owner fences the log. The watch
        only sends clients to the new owner sooner.
        """
        loop = asyncio.get_running_loop()
        reading: asyncio.Task[None] | None = None
        has_changed = False

        async def read() -> None:
            nonlocal has_changed, reading
            try:
                while has_changed and not topic.closing:
                    has_changed = False
                    await self._abandon_if_taken(topic, mine)
            finally:
                reading = None

        def changed() -> None:
            nonlocal has_changed, reading
            has_changed = True
            if reading is None and not topic.closing:
                reading = loop.create_task(read())

        self._watches[topic.name] = self._topics.watch(topic.name, changed, written)

    async def _abandon_if_taken(self, topic: Topic, mine: Owner) -> None:
        with suppress(MagnetarError):
            try:
                owner = (await self._topics.peek(topic.name)).owner
            except NotFound:
                owner = None
            if owner != mine and not topic.closing:
                topic.abandon()

    def hold_back(self, topic: Topic, former: Owner) -> None:
        """Pause the subscriptions that must not be served by two brokers at once.

        They resume when the topic's former owner is gone, or after one session timeout.
        """
        self._former_owners[topic.name] = former
        topic.dispatch_guard.hold_back(self._store.session_timeout_s)

    def brokers_changed(self) -> None:
        """Resume the paused subscriptions of each topic whose former owner is no longer
        registered.
        """
        for name, former in list(self._former_owners.items()):
            alive = self._directory.get(former.broker_id)
            if alive is None or alive.incarnation != former.incarnation:
                self._former_owners.pop(name, None)
                if (topic := self._registry.get(name)) is not None:
                    topic.dispatch_guard.resume()

    def forget(self, name: str) -> None:
        """Stop tracking a topic."""
        self._former_owners.pop(name, None)
        if (cancel := self._watches.pop(name, None)) is not None:
            cancel()

    def stop(self) -> None:
        """Cancel the watches on all topic records."""
        for cancel in self._watches.values():
            cancel()
        self._watches.clear()
