"""Limits the total prefetch of a consumer with very many topics.

Such a consumer would exceed its receive queue size even with one message per topic. When the queue
size is reached, the consumer pauses prefetching and returns the excess messages to the broker. When
there is room again, it first resumes the topics that recently had messages.
"""

import asyncio
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from magnetar.receiving.consumer import TopicConsumer

RESUME_ALL_AFTER_S: Final = 0.02
"""The delay before idle topics resume prefetching. Recently active topics resume at once."""


class PrefetchLimiter:
    """Limits the total number of messages that several single-topic consumers prefetch."""

    def __init__(self, max_messages: int, links: Mapping[str, TopicConsumer]) -> None:
        self._max_messages = self._queue_size = max_messages
        self._links = links
        self._likely: dict[TopicConsumer, None] = {}
        """The single-topic consumers that recently had messages, the least recent first."""
        self._held_back = False
        """Whether prefetching is suspended for any topic."""
        self._timer: asyncio.TimerHandle | None = None

    def set_limit(self, max_messages: int) -> None:
        self._max_messages = max_messages
        if len(self._links) > max_messages and self._capacity <= 0:
            self._hold_back_all()
        else:
            self.taken()

    def arrived(self, link: TopicConsumer) -> None:
        """Enforce the prefetch limit. Call this whenever a topic's consumer may have new
        messages.
        """
        if len(self._links) <= self._max_messages or not link.ready_messages:
            return
        self._likely.pop(link, None)
        self._likely[link] = None
        capacity = self._capacity
        # A listener lowers the limit for the sake of other consumers, so a lone one keeps more.
        if capacity + (self._queue_size - self._max_messages) * link.is_alone < 0:
            link.give_back_prefetched()
        if capacity <= 0:
            self._hold_back_all()

    def _hold_back_all(self) -> None:
        self._held_back = True
        for one in self._links.values():
            one.hold_back(True)

    def taken(self) -> None:
        """Resume prefetching if the application has freed capacity by receiving messages."""
        if not self._held_back or (capacity := self._capacity) <= 0:
            return
        resumed = list(islice(self._likely, capacity))
        if not resumed or len(self._links) <= self._max_messages:
            self._resume_all()
            return
        self._resume(resumed)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RESUME_ALL_AFTER_S, self._on_timer)

    @property
    def _capacity(self) -> int:
        return self._max_messages - sum(one.ready_messages for one in self._links.values())

    def _on_timer(self) -> None:
        """Resume prefetching for all topics, if there is still room under the prefetch limit."""
        self._timer = None
        if self._capacity > 0:
            self._resume_all()

    def _resume_all(self) -> None:
        self._held_back = False
        self._likely.clear()
        self._resume(self._links.values())

    def _resume(self, links: Iterable[TopicConsumer]) -> None:
        for one in links:
            one.hold_back(False)
