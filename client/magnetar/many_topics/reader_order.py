"""Keeps a reader's keys in order across a resize (Z3).

Each partition's broker stops at the start of a layout epoch. The reader lets it continue when the
application has taken the earlier messages of all partitions.
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from magnetar.errors import MagnetarError
from magnetar.links.connection import Connections
from magnetar.many_topics.topic_members import TopicMembers
from magnetar.receiving.reader import Reader

ALL_EPOCHS: Final = 1 << 64

_log = logging.getLogger(__name__)


class ReaderOrder:
    """Lets a reader's partitions enter a layout epoch only when all have reached it."""

    def __init__(self, connections: Connections, members: TopicMembers[Reader]) -> None:
        self._connections = connections
        self._members = members
        self._lowest_waiting = ALL_EPOCHS
        """The lowest epoch at which a partition may be waiting."""
        self._behind: Reader | None = None
        """The partition that held the others back at the last check."""
        self._pauses = 0
        self._passing: asyncio.Task[None] | None = None

    def stopped(self, partition: Reader) -> None:
        """Handle a partition's report that it has reached the start of an epoch."""
        self._lowest_waiting = min(self._lowest_waiting, partition._next_epoch)
        self.check()

    def check(self) -> None:
        """Continue with the next epoch if all partitions allow it. Call this after each read."""
        if self._lowest_waiting == ALL_EPOCHS or self._pauses or self._passing is not None:
            return
        if self._behind is not None and _reached(self._behind) < self._lowest_waiting:
            return
        links = self._members.links.values()
        self._behind = min(links, key=_reached, default=None)
        self._lowest_waiting = min(
            (one._next_epoch for one in links if one._next_epoch), default=ALL_EPOCHS
        )
        if self._behind is None or self._members.merged.end is not None:
            return
        if self._lowest_waiting <= (epoch := _reached(self._behind)) < ALL_EPOCHS:
            self._passing = asyncio.get_running_loop().create_task(
                self._pass(epoch), name="magnetar next layout of a reader"
            )

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let no partition continue while only some are open, or have done a seek."""
        self._pauses += 1
        try:
            yield
        finally:
            self._pauses -= 1
            self.check()

    async def close(self) -> None:
        self._pauses += 1
        if self._passing is not None:
            self._passing.cancel()
            await asyncio.gather(self._passing, return_exceptions=True)

    async def _pass(self, epoch: int) -> None:
        backoff = self._connections.retries.backoff()
        while self._members.merged.end is None:
            try:
                await self._members.refresh()  # an earlier epoch may have had more partitions
                break
            except MagnetarError as error:
                _log.warning("a reader waits for the partitions of a resized topic: %s", error)
                await self._connections.clock.sleep(backoff.next_s())
        links = self._members.links.values()
        epoch = 0 if self._pauses else min([epoch, *map(_reached, links)])
        for link in links:
            if 0 < link._next_epoch <= epoch:
                link._read_next_epoch()
        self._passing = self._behind = None
        self.check()


def _reached(partition: Reader) -> int:
    """Return the epoch before which the application has taken all of a partition's messages."""
    if partition.ready_messages:
        return partition._layout_epoch
    return ALL_EPOCHS if partition.closed else partition._next_epoch or partition._layout_epoch
