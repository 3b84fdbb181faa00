"""Discards part of a subscription's backlog by acknowledging it.

- Skipping discards a number of unacknowledged messages, including delivered ones.
- Clearing discards all messages stored so far.
- Expiring discards messages older than a given age, except those in flight.

Each operation returns the number of discarded messages once the change is durable. It raises
NotOwner if the topic closes first.
"""

from broker.topic.log.topic_log import TopicLog
from broker.topic.state.cursor import CHUNK_BITS, CHUNK_ORDINALS, Cursor
from broker.topic.state.skip_history import Cause
from broker.topic.subscriptions.subscription import Subscription
from magnetar.errors import InvalidArgument


async def skip_messages(log: TopicLog, subscription: Subscription, messages: int) -> int:
    """Skip up to this many unacknowledged messages. Raises InvalidArgument."""
    return await skip_below(subscription, skip_target(log, subscription, messages))


def skip_target(log: TopicLog, subscription: Subscription, messages: int) -> int:
    """Return the offset at which delivery continues after skipping this many messages.

    Raises InvalidArgument if `messages` is less than 1.
    """
    if messages < 1:
        raise InvalidArgument(
            f"the number of messages to skip must be at least one, got {messages}"
        )
    return min(ordinal_after_unacknowledged(subscription.cursor, messages), log.end_ordinal)


async def expire_messages(subscription: Subscription, older_than_ms: int) -> int:
    """Skip the messages appended more than `older_than_ms` ago. Raises InvalidArgument."""
    if older_than_ms < 0:
        raise InvalidArgument(
            f"the age of the messages to expire must not be negative, got {older_than_ms} ms"
        )
    expired = await subscription.backlog_expiry.expire_older_than(older_than_ms)
    await subscription.flushed()
    return expired


async def skip_below(subscription: Subscription, end: int, cause: Cause = Cause.SKIPPED) -> int:
    """Skip all messages before the offset `end`, including prefetched messages."""
    before = subscription.backlog.messages
    subscription.passing(0, end, cause)
    subscription.acknowledge_below(end)
    skipped = before - subscription.backlog.messages
    await subscription.positioning.withdraw_below(end)
    await subscription.flushed()
    return skipped


def ordinal_after_unacknowledged(cursor: Cursor, messages: int) -> int:
    """Return the offset just after the cursor's first N unacknowledged messages.

    N is the value of `messages`.
    """
    at, left, gaps = cursor.floor, messages, cursor.gaps
    for chunk, _ in cursor.chunks():
        start = chunk << CHUNK_BITS
        if (before := gaps.count(at, start)) >= left:
            break
        at, left = max(at, start), left - before
        length = start + CHUNK_ORDINALS - at
        open_bits = ~cursor.mask(at, length) & ((1 << length) - 1)
        count = open_bits.bit_count()
        if count >= left:
            return at + _place_of_bit(open_bits, left) + 1
        left -= count
        at = start + CHUNK_ORDINALS
    return gaps.moved(at, left)


def _place_of_bit(bits: int, number: int) -> int:
    """Return the index of the Nth lowest set bit, where N is `number` and starts at 1."""
    low, high = 0, bits.bit_length()
    while low < high:
        middle = (low + high) // 2
        if (bits & ((2 << middle) - 1)).bit_count() >= number:
            high = middle
        else:
            low = middle + 1
    return low
