"""Keeps the unread messages that a topic's first subscription has skipped, for a limited time.

Pulsar's clients, and the SDK up to 0.6, ask for the latest position even if their user did not.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone
from broker.topic.rates.tenant_quota import TenantQuota
from broker.topic.retention.holds import FIRST_SUBSCRIPTION, SKIPPED, Hold, HoldKind
from broker.topic.state.offset_records import MessagesSkipped
from broker.topic.state.state_records import StateRecord
from broker.topic.state.subscription_name import SEPARATOR
from broker.topic.subscriptions.by_name import Subscriptions
from broker.topic.subscriptions.subscription import Subscription
from ledger.offload.waiting import short_wait
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

MAX_RANGES: Final = 60
"""Ranges that follow each other more quickly than this many per retention time are merged."""

_log = logging.getLogger(__name__)


class SkippedMessages:
    """Each range has its own time, so subscriptions that come and go keep nothing for ever."""

    __slots__ = ("_clock", "_log", "_retention_ms", "_subscriptions", "_tenant", "_write_state")

    def __init__(
        self,
        *,
        log: TopicLog,
        subscriptions: Subscriptions[Subscription],
        tenant: TenantQuota,
        write_state: Callable[[StateRecord, OnDone], None],
        clock: Clock,
        retention_s: float,
    ) -> None:
        self._log = log
        self._subscriptions = subscriptions
        self._tenant = tenant
        self._write_state = write_state
        self._clock = clock
        self._retention_ms = round(retention_s * 1000)

    async def find_first(self) -> None:
        """Read where the stored messages begin, so that `subscribing` need not wait."""
        if self._is_unsubscribed:
            with suppress(MagnetarError), short_wait():  # `subscribing` then keeps all of them
                await self._log.first_stored_ordinal()

    def subscribing(self, name: str, floor: int, holds: Iterable[Hold]) -> None:
        """Keep what a new durable subscription skips. Call this just before it is added."""
        if not self._is_unsubscribed or (unread := _first_of(FIRST_SUBSCRIPTION, holds)) is None:
            return
        start = max(unread.ordinal, self._first_stored)
        if start >= floor or not (count := self._log.messages_between(start, floor)):
            return
        self._keep(start, floor)
        _log.info(
            "%s: the first subscription, %r, starts after %d message(s) that nobody has received",
            self._log.managed.record.name,
            name.partition(SEPARATOR)[0],
            count,
        )

    def hold(self) -> Hold | None:
        """Return the hold on the skipped messages whose time has not ended."""
        log = self._log
        if not log.offsets.skipped:
            return None
        if not (kept := self._kept(self._first_stored)):
            return None
        count = sum(log.messages_between(skipped.first, skipped.end) for skipped in kept)
        return Hold(SKIPPED, "", kept[0].first, messages=count)

    def maintain(self, holds: Iterable[Hold]) -> None:
        """Forget the ranges that have ended, and end all if they would stop a tenant's writes."""
        offsets = self._log.offsets
        if not offsets.skipped:
            return
        if self._tenant.is_full and (kept := _first_of(SKIPPED, holds)) is not None:
            _log.warning(
                "%s: %d skipped message(s) are no longer kept, because the tenant has reached"
                " max_storage_bytes",
                self._log.managed.record.name,
                kept.messages,
            )
            self._write(MessagesSkipped(first=0, end=offsets.skipped[-1].end, until_ms=0))
        if (now_ms := self._clock.wall_ms()) >= self._restored_until_ms:
            offsets.forget_skipped(now_ms)

    def possible_deadlines_ms(self) -> Iterator[int]:
        """Yield the times at which ranges end."""
        for skipped in self._log.offsets.skipped:
            yield max(skipped.until_ms, self._restored_until_ms)

    def _keep(self, start: int, floor: int) -> None:
        now_ms = self._clock.wall_ms()
        until_ms = now_ms + self._retention_ms
        step_ms = max(self._retention_ms // MAX_RANGES, 1)
        first = start
        if earlier := self._log.offsets.skipped:
            last = earlier[-1]
            if last.until_ms <= now_ms and last.end > start:
                # The subscription that skipped this range was deleted, so the topic has kept it.
                self._write(replace(last, until_ms=until_ms))
            if last.end >= floor:
                return
            is_merged = last.until_ms // step_ms == until_ms // step_ms
            first = last.first if is_merged else max(start, last.end)
        self._write(MessagesSkipped(first, floor, until_ms))

    def _write(self, record: MessagesSkipped) -> None:
        """Nothing waits for the record, because a new subscription's own record follows it."""
        self._log.offsets.apply(record)
        self._write_state(record, lambda _error: None)

    def _kept(self, start: int) -> list[MessagesSkipped]:
        """Return the ranges whose time has not ended, without the messages before `start`."""
        now_ms = self._clock.wall_ms()
        kept = []
        for skipped in self._log.offsets.skipped:
            until_ms = max(skipped.until_ms, self._restored_until_ms) if skipped.until_ms else 0
            if until_ms > now_ms and skipped.end > start:
                kept.append(MessagesSkipped(max(skipped.first, start), skipped.end, until_ms))
        return kept

    @property
    def _restored_until_ms(self) -> int:
        """The time starts again at a restore, which would otherwise delete the messages at once."""
        restored_ms = self._log.gaps.restored_ms
        return restored_ms + self._retention_ms if restored_ms else 0

    @property
    def _is_unsubscribed(self) -> bool:
        is_subscribed = any(one.durable for one in self._subscriptions.values())
        return self._log.managed.persistent and not is_subscribed

    @property
    def _first_stored(self) -> int:
        log = self._log
        return max(log.known_first_ordinal or 0, log.offsets.start)


def _first_of(kind: HoldKind, holds: Iterable[Hold]) -> Hold | None:
    return next((one for one in holds if one.kind is kind), None)
