"""Tracks and releases the topics whose metadata records may name this broker as the owner.

A topic's record still names this broker after the topic has failed here, for example while loading
or closing. Lookups keep sending the topic's clients here. A draining broker must therefore release
these failed topics as well as its loaded topics.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from itertools import batched
from typing import Final

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.topic.topic import Topic
from magnetar.concurrency.together import all_done
from magnetar.errors import BadVersion, InvalidArgument, MetadataError, NotFound
from metadata.brokers import BrokerRegistration
from metadata.topics import Owner, TopicRepository
from metadata.unloaded_state import Deadline, UnloadedState
from tenants.policies import TopicPolicies

RELEASED: Final = ""
"""Marks a topic that its owner closed cleanly.

The value replaces the owner's incarnation id in the topic's record. It matches no live broker, so
any broker may load the topic.
"""
ABANDONED: Final = "abandoned"
"""Marks a topic that its owner gave up without closing it cleanly.

The value replaces the owner's incarnation id in the topic's record. It matches no live broker, so
other brokers treat the topic as if its owner had crashed.
"""
RELEASED_AT_ONCE: Final = 64


class Claims:
    """The topics that this broker has claimed, whether or not they are loaded."""

    def __init__(
        self,
        me: Callable[[], BrokerRegistration],
        topics: TopicRepository,
        registry: TopicRegistry,
        on_abandoned: Callable[[str], None],
        rules_digest: Callable[[TopicPolicies], str],
    ) -> None:
        self._me = me
        self._topics = topics
        self._registry = registry
        self._on_abandoned = on_abandoned
        self.rules_digest = rules_digest
        """Returns the digest of the rules under which a deadline holds."""
        self.names: set[str] = set()
        """The topics whose records may name this broker as the owner.

        This broker must run the background work of these topics, because other brokers skip every
        topic that has a live owner.
        """

    async def unload(self, topic: Topic) -> None:
        """Close the topic gracefully and release it, so that any broker may load it."""
        await self._registry.unload(topic)
        if topic.memory is None:
            await self.release(topic)

    async def release(self, topic: Topic) -> None:
        """Give up ownership of a cleanly closed topic, so that another broker can load it at once.

        The same write stores the topic's size, backlogs and deadline. The ownership epoch in the
        topic's record stays the same. The next owner increments it.
        """
        mine = topic.log.managed.owner
        unloaded = topic.backlogs.unloaded_state()
        deadline = Deadline(topic.deadlines.next_ms(), self.rules_digest(topic.resolved_policies))
        unloaded = replace(unloaded, activity=topic.inactivity.at_close, deadline=deadline)

        def released(owner: Owner) -> Owner | None:
            is_closed = owner == mine and self._registry.get(topic.name) is None
            return replace(owner, incarnation=RELEASED) if is_closed else None

        with suppress(MetadataError):
            await self._replace_owner(topic.name, released, unloaded)

    async def release_unloaded(self) -> None:
        """Give up ownership of each unloaded topic whose record still names this broker as the
        owner.

        Raises MetadataError or NotServing.
        """

        async def release(name: str) -> None:
            await self._abandon(name, self._is_unused)

        names = sorted(filter(self._is_unused, self.names))
        for some in batched(names, RELEASED_AT_ONCE, strict=False):
            await all_done(map(release, some))

    async def release_before_load(self, name: str) -> bool:
        """Give up ownership of a topic that is about to be loaded again, and return whether it was
        given up.

        A draining broker needs this in addition to `release_unloaded`, which skips topics while
        they are loading. Retrying clients can keep a topic loading indefinitely.
        """
        return name in self.names and await self._abandon(name, lambda _name: True)

    def forget(self, names: Iterable[str]) -> None:
        """Note that the records of these topics no longer name this broker as the owner."""
        self.names.difference_update(names)
        self._registry.departures.wake()

    def _is_unused(self, name: str) -> bool:
        return self._registry.get(name) is None and not self._registry.is_busy_with(name)

    async def _abandon(self, name: str, may_release: Callable[[str], bool]) -> bool:
        me, changed = self._me(), False

        def abandoned(owner: Owner) -> Owner | None:
            if owner.incarnation != me.incarnation or not may_release(name):
                return None
            return Owner(owner.broker_id, ABANDONED, owner.epoch + 1)

        try:
            with suppress(NotFound, InvalidArgument):  # deleted, or the name is partitioned now
                changed = await self._replace_owner(name, abandoned)
        except BadVersion:
            return False
        if may_release(name):
            self.forget([name])
            self._on_abandoned(name)
        return changed

    async def _replace_owner(
        self,
        name: str,
        change: Callable[[Owner], Owner | None],
        unloaded: UnloadedState | None = None,
    ) -> bool:
        record, version = await self._topics.get(name)
        owner = record.owner and change(record.owner)
        if owner is not None:
            await self._topics.update(replace(record, owner=owner, unloaded=unloaded), version)
        return owner is not None
