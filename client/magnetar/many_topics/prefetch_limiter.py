"""Limits prefetching to fewer messages than there are topics.

It is unknown which topics have messages, so all are asked at first. Messages beyond the limit are
given back at once, so that other consumers get them, and their topics are asked first when there is
room again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from magnetar.receiving.consumer import TopicConsumer

RESUME_ALL_AFTER_S: Final = 0.02
"""After this time all topics are asked again, not only those that had more messages."""


class PrefetchLimiter:
    """For one consumer: at most `most` messages wait here at a time, over all `links`."""

    def __init__(self, max_messages: int, links: Mapping[str, TopicConsumer]) -> None:
        self._max_messages = max_messages
        self._links = links
        self._likely: dict[TopicConsumer, None] = {}
        """Links that had messages lately, the least recent first."""
        self._held_back = False
        """Some links are not asked for messages now."""
        self._timer: asyncio.TimerHandle | None = None

    def arrived(self, link: TopicConsumer) -> None:
        """New messages may have come on this link."""
        if len(self._links) <= self._max_messages or not link.ready_messages:
            return
        self._likely.pop(link, None)
        self._likely[link] = None
        capacity = self._capacity
        if capacity < 0:
            link.give_back_prefetched()
        if capacity <= 0:
            self._held_back = True
            for one in self._links.values():
                one.hold_back(True)

    def taken(self) -> None:
        """Messages were received, so there may be room again."""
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
        """If there is still room, the links that were asked had nothing more."""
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
