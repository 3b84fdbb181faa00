"""Applies a group member's own filter to its deliveries, while other members have other filters."""

import asyncio
from collections.abc import Sequence
from itertools import chain
from typing import Final

from broker.api.hash_ranges import HashRanges
from broker.api.requests import Delivery, MessagePosition
from broker.selector import AnyFilter, MessageFilter
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.log.cut_entry import bitmap
from broker.topic.pulling.pull_trim import delivered_mask, delivered_position
from broker.topic.subscriptions.subscription import Subscription
from magnetar.entry import EntryView, indexes_of, parse_prefix, select
from magnetar.errors import InvalidFrame

MAX_MESSAGES: Final = 32
"""The limit of one pull, because this filtering does not yield to the event loop."""
RETURN_DELAY_MS: Final = 500
"""How long a waiting pull keeps messages that nobody asks for, so that later ones can reach it."""
PAUSE_PER_MESSAGE_S: Final = 0.0005
"""A pull that found only the messages of others pauses, so that a backlog of them costs little."""
RESERVE_S: Final = 1.0


class OwnFilter:
    """The filter of one member of a subscription's `GroupMembers`."""

    def __init__(self, subscription: Subscription, consumer: ConsumerSession) -> None:
        self._subscription = subscription
        self._members = subscription.group_members
        self._consumer = consumer
        self._reserved: list[Delivery] = []
        self._timer: asyncio.TimerHandle | None = None
        self._of_others: dict[MessageFilter | None, list[MessagePosition]] = {}
        """The held messages of others, under each member's filter that matches them."""
        self._of_absent: list[MessagePosition] = []
        self._return_timer: asyncio.TimerHandle | None = None

    def change(self, wanted: MessageFilter | None) -> None:
        """Replace the filter. Raises ConsumerBusy."""
        self._members.change(self._consumer, wanted)

    @property
    def needs_report(self) -> bool:
        """Whether the member must report the filters of all partitions before it gets messages."""
        return self._members.needs_report(self._consumer)

    def exchange(
        self, reported: frozenset[MessageFilter | None]
    ) -> frozenset[MessageFilter | None]:
        """Apply the filters of all partitions, if any are given. Return those of this one."""
        if reported:
            self._members.report(reported)
        return self._members.local_filters()

    def begin_pull(self) -> None:
        """Make the other members return the messages that they hold for this one."""
        self._members.pulling()
        for return_matching in [*self._members.holders]:
            return_matching(self._members.filters.get(self._consumer))

    def permits_for(self, max_messages: int) -> int:
        """Return how many messages a pull may take from dispatch."""
        if not self._members.is_mixed:
            return max_messages
        self._members.apply()  # the grace period of expected consumers may have ended
        return min(max_messages, MAX_MESSAGES)

    def reserve(self, deliveries: Sequence[Delivery]) -> bool:
        """Keep unused messages for the member's next pull. Return False if filters do not differ.

        A puller of several partitions first waits without leasing. If the messages went back to
        dispatch then, a waiting member with another filter would get them every time.
        """
        if not (deliveries and self._members.is_mixed):
            return False
        self.release()
        self._reserved = [*deliveries]
        self._timer = asyncio.get_running_loop().call_later(RESERVE_S, self.release)
        return True

    def take_reserved(self) -> list[Delivery]:
        """Return the reserved messages, except those from before a seek."""
        if self._timer is not None:
            self._timer.cancel()
        taken, self._reserved, self._timer = self._reserved, [], None
        return [one for one in taken if one.epoch == self._subscription.epoch]

    def release(self) -> None:
        """Redeliver the reserved messages, without counting a failure."""
        self._consumer.give_back([delivered_position(one) for one in self.take_reserved()])

    def return_others(self) -> None:
        """Offer the messages of other members again. Call this at the end of each pull."""
        if self._return_timer is not None:
            self._return_timer.cancel()
        self._members.holders.pop(self._return_matching, None)
        positions = [*self._of_absent, *chain.from_iterable(self._of_others.values())]
        self._of_others, self._of_absent, self._return_timer = {}, [], None
        self._consumer.give_back(positions)

    def _return_matching(self, wanted: MessageFilter | None) -> None:
        self._consumer.give_back(self._of_others.pop(wanted, ()))

    def take_own(self, deliveries: list[Delivery]) -> tuple[list[Delivery], int]:
        """Return the matching messages, and the number of those left to other members.

        Messages that no member's filter matches are acknowledged.
        """
        own, consumer = self._members.filters.get(self._consumer), self._consumer
        if own is None or not self._members.is_mixed:
            return deliveries, 0
        kept, left = [], 0
        for delivery in deliveries:
            key, mask = (delivery.ledger_id, delivery.entry_id), delivered_mask(delivery)
            mine = _matching(delivery, own)
            theirs = _matching(delivery, self._members.applied_filter) & ~mine
            if mine:
                kept.append(delivery if mine == mask else _part(delivery, mine))
            if theirs:
                self._hold(delivery, theirs, {*self._members.filters.values()} - {own})
                left += theirs.bit_count()
            if unwanted := mask & ~mine & ~theirs:
                position = MessagePosition(*key, batch_mask=unwanted)
                consumer.acknowledge([position], None, lambda _error: None)
        if left:
            self._return_awaited()
        return kept, left

    def _hold(self, delivery: Delivery, mask: int, filters: set[MessageFilter | None]) -> None:
        key, unmatched = (delivery.ledger_id, delivery.entry_id), mask
        for wanted in filters:
            if matched := _matching(delivery, wanted) & mask:
                position = MessagePosition(*key, batch_mask=matched)
                self._of_others.setdefault(wanted, []).append(position)
                unmatched &= ~matched
        if unmatched:
            self._of_absent.append(MessagePosition(*key, batch_mask=unmatched))
        self._members.holders[self._return_matching] = None
        if self._return_timer is None:
            loop = asyncio.get_running_loop()
            self._return_timer = loop.call_later(RETURN_DELAY_MS / 1000, self.return_others)

    def _return_awaited(self) -> None:
        """Return the messages for which a member is waiting, since its pull may end soon."""
        for member, wanted in self._members.filters.items():
            if member.has_capacity:
                self._return_matching(wanted)


def _places(delivery: Delivery) -> Sequence[tuple[int, int]]:
    """Return the index of each delivered message in the sent entry, and in the stored one."""
    indexes = indexes_of(delivered_mask(delivery))
    return [*enumerate(indexes)] if delivery.picked else [(one, one) for one in indexes]


def _matching(delivery: Delivery, wanted: MessageFilter | AnyFilter | HashRanges | None) -> int:
    """Return a bitmap of the matching messages. An undecodable entry matches, as in dispatch."""
    if wanted is None:
        return delivered_mask(delivery)
    try:
        view = EntryView(parse_prefix(delivery.entry)[1], verify=False)
        return sum(1 << index for place, index in _places(delivery) if wanted.wants(view, place))
    except InvalidFrame:
        return delivered_mask(delivery)


def _part(delivery: Delivery, mask: int) -> Delivery:
    _, batch = parse_prefix(delivery.entry)
    view = EntryView(batch, verify=False)
    if not delivery.picked:
        return delivery._replace(skip=bitmap(((1 << view.count) - 1) & ~mask, view.count))
    part = select(view, [place for place, index in _places(delivery) if mask >> index & 1])
    prefix = bytes(delivery.entry[: len(delivery.entry) - len(batch)])
    return delivery._replace(entry=prefix + part, picked=bitmap(mask, mask.bit_length()))
