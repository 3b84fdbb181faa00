"""Keeps the unread messages that a topic's first subscription has skipped, for a limited time."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from broker.topic.retention.holds import FIRST_SUBSCRIPTION, SKIPPED, Hold
from broker.topic.state.offset_records import MessagesSkipped
from broker.topic.state.subscription_name import SEPARATOR
from ledger.offload.waiting import short_wait
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from magnetar.unread import NO_UNREAD, UnreadMessages

if TYPE_CHECKING:
    from broker.topic.topic import Topic

MAX_RANGES: Final = 60
"""Ranges that follow each other more quickly than this many per retention time are merged."""

_log = logging.getLogger(__name__)


class SkippedMessages:
    """Each range has its own time, so subscriptions that come and go keep nothing for ever."""

    __slots__ = ("_clock", "_retention_ms", "_topic")

    def __init__(self, topic: Topic, clock: Clock, retention_s: float) -> None:
        self._topic = topic
        self._clock = clock
        self._retention_ms = round(retention_s * 1000)

    async def find_first(self) -> None:
        """Read where the stored messages begin, so that `subscribing` need not wait."""
        if self._is_unsubscribed:
            with suppress(MagnetarError), short_wait():  # `subscribing` then keeps all of them
                await self._topic.log.first_stored_ordinal()

    def subscribing(self, name: str, floor: int) -> UnreadMessages:
        """Keep what a new durable subscription skips. Call this just before it is added."""
        topic = self._topic
        if not self._is_unsubscribed or not (holds := topic.holds.of_kind(FIRST_SUBSCRIPTION)):
            return NO_UNREAD
        earlier = topic.log.offsets.skipped
        first = max(holds[0].ordinal, self._first_stored, earlier[-1].end if earlier else 0)
        if first >= floor or not (count := topic.log.messages_between(first, floor)):
            return NO_UNREAD
        until_ms = self._clock.wall_ms() + self._retention_ms
        step_ms = max(self._retention_ms // MAX_RANGES, 1)
        if earlier and earlier[-1].until_ms // step_ms == until_ms // step_ms:
            first = earlier[-1].first
        record = MessagesSkipped(first, floor, until_ms)
        topic.log.offsets.apply(record)
        topic.write_state(record, lambda _error: None)  # it precedes the subscription's record
        unread = UnreadMessages(count, until_ms)
        subscription, _, member = name.partition(SEPARATOR)
        _log.warning("%s", unread.warning(topic.name, subscription, member))
        return unread

    def hold(self) -> Hold | None:
        """Return the hold on the skipped messages whose time has not ended."""
        log = self._topic.log
        if not log.offsets.skipped:
            return None
        start = self._first_stored
        now_ms = self._clock.wall_ms()
        ranges = [
            (max(skipped.first, start), skipped.end)
            for skipped in log.offsets.skipped
            if skipped.until_ms > now_ms and skipped.end > start
        ]
        if not ranges:
            return None
        count = sum(log.messages_between(first, end) for first, end in ranges)
        return Hold(SKIPPED, "", ranges[0][0], messages=count)

    def maintain(self) -> None:
        """Forget the ranges that have ended, and end all if they would stop a tenant's writes."""
        topic = self._topic
        offsets = topic.log.offsets
        if not offsets.skipped:
            return
        if topic.tenant_quota.is_full and (holds := topic.holds.of_kind(SKIPPED)):
            _log.warning(
                "%s: %d skipped message(s) are no longer kept, because the tenant has reached"
                " max_storage_bytes",
                topic.name,
                holds[0].messages,
            )
            record = MessagesSkipped(first=0, end=offsets.skipped[-1].end, until_ms=0)
            offsets.apply(record)
            topic.write_state(record, lambda _error: None)
        offsets.forget_skipped(self._clock.wall_ms())

    @property
    def _is_unsubscribed(self) -> bool:
        topic = self._topic
        return topic.memory is None and next(topic.durable_subscriptions(), None) is None

    @property
    def _first_stored(self) -> int:
        log = self._topic.log
        return max(log.known_first_ordinal or 0, log.offsets.start)
