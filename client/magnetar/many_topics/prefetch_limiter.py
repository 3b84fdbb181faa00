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

PATIENCE_S: Final = 0.02
"""After this time all topics are asked again, not only those that had more messages."""


class PrefetchLimiter:
    """For one consumer: at most `most` messages wait here at a time, over all `links`."""

    def __init__(self, most: int, links: Mapping[str, TopicConsumer]) -> None:
        self._most = most
        self._links = links
        self._likely: dict[TopicConsumer, None] = {}
        """Links that had messages lately, the least recent first."""
        self._held_back = False
        """Some links are not asked for messages now."""
        self._timer: asyncio.TimerHandle | None = None

    def arrived(self, link: TopicConsumer) -> None:
        """New messages may have come on this link."""
        if len(self._links) <= self._most or not link.ready_messages:
            return
        self._likely.pop(link, None)
        self._likely[link] = None
        room = self._room
        if room < 0:
            link.give_back_waiting()
        if room <= 0:
            self._held_back = True
            for one in self._links.values():
                one.hold_back(True)

    def taken(self) -> None:
        """Messages were received, so there may be room again."""
        if not self._held_back or (room := self._room) <= 0:
            return
        asked = list(islice(self._likely, room))
        if not asked or len(self._links) <= self._most:
            self._ask_all()
            return
        self._ask(asked)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(PATIENCE_S, self._look_again)

    @property
    def _room(self) -> int:
        return self._most - sum(one.ready_messages for one in self._links.values())

    def _look_again(self) -> None:
        """If there is still room, the links that were asked had nothing more."""
        self._timer = None
        if self._room > 0:
            self._ask_all()

    def _ask_all(self) -> None:
        self._held_back = False
        self._likely.clear()
        self._ask(self._links.values())

    def _ask(self, links: Iterable[TopicConsumer]) -> None:
        for one in links:
            one.hold_back(False)
