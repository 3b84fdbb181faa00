"""Acknowledges the messages that a subscription never gets, so that no count includes them.

They are those of aborted transactions, and redriven messages that have another recipient.
"""

from collections.abc import Sequence
from contextlib import suppress

from broker.selector import AnyFilter, FilterSyntaxError, MessageFilter
from broker.topic.log.topic_log import TopicLog
from broker.topic.state.skip_history import Cause
from broker.topic.state.transaction_state import Ranges
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.subscription_filter import SubscriptionFilter
from magnetar.entry import EntryView
from magnetar.errors import InvalidFrame
from magnetar.runtime.network import Buffer


def skip_hidden(subscription: HelperHost, log: TopicLog) -> None:
    """Acknowledge the stored messages that are hidden from it. Call it whenever a cursor is set."""
    others = log.recipients.for_others(subscription.name, subscription.cursor.floor)
    if ranges := [(first, end, -1) for first, end in others]:
        subscription.acknowledge_ordinals(ranges, Cause.ADDRESSED)
    skip_aborted(subscription, log.transactions.aborted, log)


def skip_aborted(subscription: HelperHost, aborted: Ranges, log: TopicLog) -> None:
    if aborted and subscription.name and not subscription.deleted:
        found = aborted.between(subscription.cursor.floor, log.end_ordinal)
        subscription.acknowledge_ordinals([(*one, -1) for one in found], None)


def skipping_filter(stored: Sequence[SubscriptionFilter], batch: Buffer) -> MessageFilter | None:
    """Return one of the recipients' filters, if all of them reject some message of the batch."""
    with suppress(FilterSyntaxError, InvalidFrame):  # dispatch skips nothing for either
        filters = [wanted for one in stored if (wanted := one.compiled()) is not None]
        if len(filters) == len(stored):
            view, either = EntryView(batch, verify=False), AnyFilter(filters)
            if not all(either.wants(view, index) for index in range(view.count)):
                return filters[0]
    return None
