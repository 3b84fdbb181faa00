"""A subscription's filter, which is stored with its cursor.

All consumers must use the same filter, since rejected messages are acknowledged for all of them. A
consumer that attaches while there is no other sets or clears it. Messages skipped earlier stay
acknowledged.
"""

from __future__ import annotations

from broker.selector import FilterSyntaxError, MessageFilter, parse_filter
from broker.state.state_records import FilterSet, StateRecord
from broker.subscriptions.view import SubscriptionView
from magnetar.errors import ConsumerBusy


class SubscriptionFilter:
    """The filter as stored. It is compiled by the consumer that brings it."""

    def __init__(self, subscription: SubscriptionView) -> None:
        self._subscription = subscription
        self.tags = ""
        self.expression = ""

    def agree(self, wanted: MessageFilter | None) -> FilterSet | None:
        """Check a new consumer's filter; returns the record to store if it changes the current one.
        Raises ConsumerBusy."""
        subscription = self._subscription
        if subscription.consumers:
            current = subscription.dispatcher.reader.filter
            if wanted != current:
                raise ConsumerBusy(
                    f"subscription {subscription.name!r} is in use with {_shown(current)}, not"
                    f" with {_shown(wanted)}; all its consumers take the same"
                )
            return None
        if self._means(wanted):
            return None
        record = FilterSet(
            subscription.name, wanted.tags_text if wanted else "",
            wanted.expression_text if wanted else "",
        )
        self.restore(record)
        return record

    def compiled(self) -> MessageFilter | None:
        """The stored filter; None when there is none. Raises FilterSyntaxError."""
        return parse_filter(self.tags, self.expression)

    def _means(self, wanted: MessageFilter | None) -> bool:
        try:
            return self.compiled() == wanted
        except FilterSyntaxError:  # stored by a version with a larger syntax
            return False

    def restore(self, record: FilterSet) -> None:
        self.tags, self.expression = record.tags, record.expression

    def snapshot(self) -> list[StateRecord]:
        """The filter's record, if there is a filter."""
        if not self.tags and not self.expression:
            return []
        return [FilterSet(self._subscription.name, self.tags, self.expression)]


def _shown(wanted: MessageFilter | None) -> str:
    return "no filter" if wanted is None else str(wanted)
