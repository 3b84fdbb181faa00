"""Serves consumers whose filters differ, as they do while a changed filter is rolled out (M18).

The subscription's filter includes those of all its consumers (see `agreement`). Dispatch reads by
one consumer's filter at a time, the widest, and the consumers with other filters stand by. What
only the subscription's filter matches is *kept*: it stays in the backlog without being delivered.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from broker.api.requests import OpenConsumer
from broker.selector import FilterSyntaxError, MessageFilter, includes, parse_filter, texts_of
from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.subscriptions.absent_consumers import AbsentConsumers
from broker.topic.subscriptions.expected_consumers import ExpectedConsumers
from broker.topic.subscriptions.group_members import MAX_FILTERS
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.positioning import Positioning
from broker.topic.subscriptions.subscription_filter import SubscriptionFilter
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from metadata.subscriptions import SubscriptionSettings


class FilterRollout:
    """The consumers of one subscription that have `OpenConsumer.may_stand_by`."""

    def __init__(
        self,
        subscription: HelperHost,
        *,
        stored_filter: SubscriptionFilter,
        positioning: Positioning,
        absences: AbsentConsumers,
        expected: ExpectedConsumers,
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._subscription = subscription
        self._dispatcher = subscription.dispatcher
        self._stored_filter = stored_filter
        self._positioning = positioning
        self._absences = absences
        self._expected = expected
        self._limits = limits
        self._clock = clock
        self.filters: dict[ConsumerSession, MessageFilter | None] = {}
        self._counts: Counter[MessageFilter | None] = Counter()
        self._replacing: set[ConsumerSession] = set()
        """The consumers that have `replace_filter`."""
        self._stored: MessageFilter | None = None
        self.served: MessageFilter | None = None
        """The filter by which dispatch reads."""
        self._keeps_too_much = False
        """Whether dispatch has kept messages for a filter that was replaced since."""
        self.switching: asyncio.Task[None] | None = None
        self._narrowing: asyncio.Task[None] | None = None

    @property
    def is_under_way(self) -> bool:
        """Whether any consumer lacks a part of what the subscription's filter matches."""
        return self.switching is not None or any(wanted != self._stored for wanted in self._counts)

    def has_room_for(self, wanted: MessageFilter | None) -> bool:
        """Return whether a consumer with this filter may join those that have another."""
        if len(self.filters) < len(self._subscription.consumers):
            return False
        return wanted in self._counts or len(self._counts) < MAX_FILTERS

    def is_included(self, session: ConsumerSession, settings: SubscriptionSettings) -> bool:
        """Return whether a consumer can stay when the subscription takes the settings' filter."""
        if session not in self.filters:
            return False
        try:
            return includes(parse_filter(settings.tags, settings.expression), self.filters[session])
        except FilterSyntaxError:  # chosen by a version with a larger syntax
            return False

    def add(self, session: ConsumerSession, request: OpenConsumer) -> None:
        """Count a consumer that is about to join dispatch. Call `apply` once it has."""
        if not self.filters:
            self.served = request.filter
            self._follow_stored()
        self.filters[session] = request.filter
        self._counts[request.filter] += 1
        if request.replace_filter:
            self._replacing.add(session)
        session.has_narrower_filter = request.filter != self._stored
        session.stands_by = self.switching is not None or request.filter != self.served

    def remove(self, session: ConsumerSession) -> None:
        """Forget a consumer that has left."""
        if session not in self.filters:
            return
        self._counts -= Counter([self.filters.pop(session)])
        self._replacing.discard(session)
        if self.filters:
            self.apply()
            return
        self.close()
        if self._keeps_too_much:
            self._keeps_too_much = False
            self._positioning.require_restart()

    def stored_filter_changed(self) -> None:
        """Apply the subscription's new filter, which includes those of all its consumers."""
        before = self._stored
        self._follow_stored()
        self._keeps_too_much |= self._dispatcher.has_kept and not includes(self._stored, before)
        self.apply()

    def apply(self) -> None:
        """Serve the consumers with the widest filter, now or after dispatch has started again."""
        self._plan_narrowing()
        widest, dispatcher = self._widest(), self._dispatcher
        if widest == self.served and not self._keeps_too_much:
            if self.switching is not None:
                self._serve(widest)
        elif self.switching is None:
            if (
                dispatcher.mode.sharing
                and includes(widest, self.served)
                and not dispatcher.has_kept
            ):
                self._serve(widest)
                return
            self.switching = asyncio.create_task(self._switch(), name="filter switch")
            for consumer in self.filters:
                dispatcher.stand_by(consumer)

    def close(self) -> None:
        for task in filter(None, (self.switching, self._narrowing)):
            task.cancel()
        self.switching = self._narrowing = None

    def _follow_stored(self) -> None:
        self._stored = self._stored_filter.compiled()
        self._dispatcher.read_by(self.served, kept=self._stored)
        for consumer, wanted in self.filters.items():
            consumer.has_narrower_filter = wanted != self._stored

    def _widest(self) -> MessageFilter | None:
        """Return a filter that no other exceeds. If there are several, the served one stays."""
        widest = self.served if self.served in self._counts else next(iter(self._counts))
        for other in self._counts:
            if other != widest and includes(other, widest) and not includes(widest, other):
                widest = other
        return widest

    def _serve(self, wanted: MessageFilter | None) -> None:
        if self.switching is not None:
            self.switching.cancel()
            self.switching = None
        self.served = wanted
        self._dispatcher.read_by(wanted, kept=self._stored)
        for consumer, own in self.filters.items():
            (self._dispatcher.serve if own == wanted else self._dispatcher.stand_by)(consumer)

    async def _switch(self) -> None:
        """Start again at the cursor, once the consumers have settled what they have."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.failover_drain_s):
                while self._subscription.view.messages_in_flight:
                    await self._dispatcher.activity.wait()
        while True:
            with suppress(MagnetarError):  # the log cannot be read now
                async with self._positioning.lock:
                    after = await self._positioning.at_cursor()
                    self._absences.expire_all()
                    self._positioning.restart(after)
                    self.switching, self._keeps_too_much = None, False
                    self._serve(self._widest())
                    return
            await self._clock.sleep(self._limits.read_retry_s)

    def _plan_narrowing(self) -> None:
        if self._replacing and len(self._counts) == 1 and self._stored not in self._counts:
            if self._narrowing is None:
                self._narrowing = asyncio.create_task(self._narrow(), name="filter narrowing")
        elif self._narrowing is not None:
            self._narrowing.cancel()
            self._narrowing = None

    async def _narrow(self) -> None:
        """Store the one filter that is left, unless a consumer with another returns in time."""
        subscription = self._subscription
        await self._clock.sleep(subscription.policies.consumer_return_ms / 1000)
        await self._expected.until_none()
        async with self._positioning.lock:
            self._narrowing = None
            tags, expression = texts_of(self._widest())
            settings = replace(subscription.settings, tags=tags, expression=expression)
            records = subscription.set_settings(settings)
            if subscription.durable:
                subscription.store(records)
