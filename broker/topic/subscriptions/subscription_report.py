"""Builds a subscription's statistics, including why delivery is blocked."""

from __future__ import annotations

from collections.abc import Iterator

from broker.api.hash_ranges import ranges_text
from broker.api.transactions import shown
from broker.topic.dispatch.subscription_stats import (
    Block,
    Blocked,
    ConsumerSnapshot,
    SubscriptionStats,
)
from broker.topic.dispatch.waiting import Wait
from broker.topic.state.transaction_state import OpenTransaction
from broker.topic.subscriptions.bounds import text_of
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.subscriptions.subscription_options import holds
from magnetar.abridge import quoted


def snapshot_of(subscription: Subscription) -> SubscriptionStats:
    """Return a subscription's statistics.

    The cost is linear in the number of consumers and waiting keys.
    """
    dispatcher, options = subscription.dispatcher, subscription.options
    waiting = dispatcher.waiting.messages
    held, draining = _waiting_keys(subscription)
    return SubscriptionStats(
        name=subscription.name,
        kind=subscription.kind,
        durable=subscription.durable,
        backlog=subscription.backlog_messages,
        unacknowledged=dispatcher.in_flight.messages,
        waiting=dispatcher.waiting.delivered,
        delayed=waiting[Wait.TIME],
        dead_lettering=waiting[Wait.DEAD_LETTER] + subscription.expiry.dead_lettering_messages,
        set_aside=waiting[Wait.KEY],
        held_keys=0 if dispatcher.order is None else dispatcher.order.held_keys,
        draining_keys=draining,
        filter=subscription.filter.expression,
        tags=subscription.filter.tags,
        hold_failed_keys=holds(options.hold, subscription.kind),
        max_deliveries=options.max_deliveries,
        dead_letter_topic=subscription.dead_letter_target if subscription.name else "",
        consumers=tuple(
            ConsumerSnapshot(
                name=one.name,
                consumer_id=one.consumer_id,
                permits=one.permits,
                unacknowledged_messages=one.unacknowledged,
                delivered_messages=one.delivered_messages,
                active=dispatcher.is_active(one),
                protocol=one.protocol,
                client=one.client,
            )
            for one in subscription.consumers
        ),
        blocked=tuple(_blocked(subscription, held, draining)),
        group=subscription.group,
        member=subscription.member,
    )


def _waiting_keys(subscription: Subscription) -> tuple[int, int]:
    """Return two counts of blocked keys.

    The first counts the keys that are blocked by a failed message. The second counts the keys whose
    previous consumer still has messages in flight.
    """
    held = draining = 0
    order = subscription.dispatcher.order
    if order is not None:
        for state, is_held in order.backed_up():
            if is_held:
                held += 1
            elif state.in_flight and order.owner(state) is not state.consumer:
                draining += 1
    return held, draining


def _blocked(subscription: Subscription, held: int, draining: int) -> Iterator[Blocked]:
    dispatcher = subscription.dispatcher
    if subscription.backlog_messages and not subscription.consumers:
        yield Blocked(Block.NO_CONSUMERS, "no consumer is connected")
    reason = subscription.dispatch_blocked()
    if reason is not None:
        yield Blocked(reason, text_of(subscription, reason))
    elif dispatcher.paused and subscription.consumers:
        yield Blocked(Block.STATE_NOT_DURABLE, "a seek is being made durable")
    if dispatcher.problem is not None:
        yield Blocked(Block.UNREADABLE, dispatcher.problem)
    if dispatcher.has_untracked:
        yield Blocked(Block.TRACKING_BOUND, Block.TRACKING_BOUND.value)
    if subscription.counts.reasons_full:
        yield Blocked(Block.REASONS_BOUND, Block.REASONS_BOUND.value)
    if dispatcher.switching:
        yield Blocked(Block.SWITCHING, Block.SWITCHING.value)
    if subscription.consumers and (earlier := subscription.epoch_order.waiting_for):
        yield Blocked(Block.RESIZED, f"{Block.RESIZED.value}: {earlier}")
    if (first := subscription.transactions.first_open) is not None:
        yield Blocked(Block.OPEN_TRANSACTION, _transaction_text(first))
    if not dispatcher.delivered_everything and subscription.consumers:
        yield from _capacity_reasons(subscription)
    if limit := dispatcher.throttled_by:
        names = abbreviate_names(
            [one.name for one in subscription.consumers if dispatcher.is_active(one)]
        )
        yield Blocked(Block.DISPATCH_RATE, f"delivery is limited to {limit}; slowed down: {names}")
    yield from _waiting_reasons(subscription, held, draining)


def _waiting_reasons(subscription: Subscription, held: int, draining: int) -> Iterator[Blocked]:
    """Yield the reasons why single keys or messages wait, while others may be delivered."""
    yield from _unassigned_ranges(subscription)
    if draining:
        yield Blocked(Block.DRAINING_KEY, _draining_text(subscription, draining))
    if held:
        yield Blocked(
            Block.HELD_KEY, f"{held} keys wait until a failed message with the same key succeeds"
        )
    waiting = subscription.dispatcher.waiting.messages
    if waiting[Wait.TIME]:
        yield Blocked(
            Block.DELAYED, f"{waiting[Wait.TIME]} messages wait for their redelivery delay"
        )
    if waiting[Wait.DEAD_LETTER]:
        yield Blocked(
            Block.DEAD_LETTERING,
            f"{waiting[Wait.DEAD_LETTER]} messages are on their way to"
            f" {subscription.dead_letter_target}",
        )


def _unassigned_ranges(subscription: Subscription) -> Iterator[Blocked]:
    order = subscription.dispatcher.order
    if order is None or order.ranges is None or not subscription.consumers:
        return
    unowned = order.ranges.unowned()
    if unowned and any(order.owner(state) is None for state, _ in order.backed_up()):
        yield Blocked(
            Block.UNASSIGNED_RANGE, f"no consumer has the hash ranges {ranges_text(unowned)}"
        )


def _capacity_reasons(subscription: Subscription) -> Iterator[Blocked]:
    """Yield the reasons why consumers cannot take messages, including any limits reached."""
    dispatcher = subscription.dispatcher
    sender = dispatcher.sender
    names: dict[Block, list[str]] = {}
    for consumer in subscription.consumers:
        if not dispatcher.is_active(consumer):
            continue
        if sender.at_consumer_bound(consumer):
            names.setdefault(Block.CONSUMER_BOUND, []).append(consumer.name)
        elif consumer.permits <= 0:
            names.setdefault(Block.NO_PERMITS, []).append(consumer.name)
        elif not sender.is_writable(consumer):
            names.setdefault(Block.CONSUMER_CROWDED, []).append(consumer.name)
    for block, consumers in names.items():
        yield Blocked(block, f"{block.value}: {abbreviate_names(consumers)}")
    for block in sender.bounds_met():
        yield Blocked(block, block.value)


def _transaction_text(transaction: OpenTransaction) -> str:
    info = transaction.info
    owner = f" of {quoted(name)}" if (name := info.transactional_id or info.role) else ""
    return (
        f"messages from offset {transaction.ranges.first:,} on wait for"
        f" {shown(info.transaction_id)}{owner}, whose timeout is {info.timeout_ms:,} ms"
    )


def _draining_text(subscription: Subscription, draining: int) -> str:
    order = subscription.dispatcher.order
    assert order is not None
    names = sorted(
        {
            state.consumer.name
            for state, _ in order.backed_up()
            if state.in_flight
            and state.consumer is not None
            and order.owner(state) is not state.consumer
        }
    )
    return f"{draining} keys wait for unacknowledged messages of {abbreviate_names(names)}"


def abbreviate_names(names: list[str]) -> str:
    """Join the first three names, followed by the number of names left out."""
    shown = ", ".join(names[:3])
    return shown if len(names) <= 3 else f"{shown} and {len(names) - 3} more"
