"""How many messages a consumer, and a subscription as a whole, may be sent now."""

from typing import Final

from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.host import DispatchHost
from broker.topic.dispatch.outstanding import Outstanding
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.dispatch.waiting import Wait
from tenants.policies import TopicPolicies

NO_BOUND: Final = 1 << 62
QUEUE_ENTRIES_FACTOR: Final = 5
"""A queue may have this many times `in_flight_entries`: its messages often have an entry each."""

_KEY: Final = int(Wait.KEY)


class Capacity:
    """Applies permits and limits. Unless `tracked` is true, the subscription has no limit."""

    def __init__(self, outstanding: Outstanding, limits: BrokerLimits, *, tracked: bool) -> None:
        self._outstanding = outstanding
        self._in_flight = outstanding.in_flight
        self._waiting = outstanding.waiting
        self._limits = limits
        self._tracked = tracked
        self.policies: TopicPolicies | None = None
        """The policies that the bounds follow. Set it to None if anything else has changed."""
        self._consumer_bound = NO_BOUND
        self._subscription_bound = NO_BOUND
        self._entries_bound = NO_BOUND
        self.may_untrack = False
        """Whether the oldest entries in flight may be forgotten to save memory.

        No message is lost: when the consumer leaves, dispatch restarts from the first
        unacknowledged message.
        """
        self.last = 0
        """The capacity that the last call of `has_any` computed."""
        self.last_free_bytes = 0
        """The bytes that the connection could still take at the last call of `is_writable`."""
        self._found_at_bound: dict[Consumer, None] = {}
        """Consumers that had too many unacknowledged messages. Some may have fewer by now."""

    def follow(self, host: DispatchHost, policies: TopicPolicies) -> None:
        """Derive the bounds from the subscription's policies and its kind of consumers."""
        self.policies = policies
        self._consumer_bound = _bound(policies.max_unacked_messages_per_consumer)
        self._subscription_bound = _bound(policies.max_unacked_messages_per_subscription)
        if host.is_reader or (host.reads_compacted and not host.durable):
            # Pulsar's readers acknowledge a batch only at the next one's first message, if any.
            self._consumer_bound = self._subscription_bound = NO_BOUND
        mode = self._outstanding.mode
        is_unbounded = self._consumer_bound == NO_BOUND
        self.may_untrack = is_unbounded and mode.single_consumer and not mode.ordered
        factor = QUEUE_ENTRIES_FACTOR if host.is_queue else 1
        entries = self._limits.in_flight_entries * factor
        self._entries_bound = NO_BOUND if self.may_untrack else entries

    def forget(self, consumer: Consumer) -> None:
        self._found_at_bound.pop(consumer, None)

    # --- one consumer

    def has_any(self, consumer: Consumer) -> bool:
        """Return whether the consumer may get at least one message now."""
        self.last = capacity = self.of(consumer)
        return capacity > 0

    def of(self, consumer: Consumer) -> int:
        """Return how many messages of one entry the consumer may get now."""
        if (capacity := self.strictly_of(consumer)) <= 0:
            return 0
        if consumer.whole_entries:
            return NO_BOUND
        if self._outstanding.mode.sharing or consumer.exact:
            return capacity
        return self._consumer_bound - consumer.unacknowledged

    def strictly_of(self, consumer: Consumer) -> int:
        """Like `of`, but never exceed the permits or the limit in order to keep an entry whole."""
        if consumer.permits <= 0 or not self.is_writable(consumer):
            return 0
        return self.left_of(consumer)

    def left_of(self, consumer: Consumer) -> int:
        """Like `strictly_of`, for a consumer whose connection is known to accept more bytes."""
        capacity = self._consumer_bound - consumer.unacknowledged
        if capacity <= 0:
            self._found_at_bound[consumer] = None
            return 0
        return capacity if capacity < consumer.permits else consumer.permits

    def credit_of(self, consumer: Consumer) -> int:
        """Return how many more messages in flight may reach a limit. Permits do not count."""
        own = self._consumer_bound - consumer.unacknowledged
        return min(own, self.fresh(), self.free_entries())

    def is_writable(self, consumer: Consumer) -> bool:
        """Return whether the consumer's connection accepts more bytes."""
        backlog_bytes = consumer.outgoing_bytes + consumer.backlog_bytes()
        self.last_free_bytes = self._limits.consumer_backlog_bytes - backlog_bytes
        return self.last_free_bytes > 0

    def is_at_bound(self, consumer: Consumer) -> bool:
        """Return whether the consumer has reached its limit of unacknowledged messages."""
        return consumer.unacknowledged >= self._consumer_bound

    # --- the subscription

    def fresh(self) -> int:
        """Return how many never-delivered messages the subscription's limits allow now."""
        if not self._tracked:
            return NO_BOUND
        waiting = self._waiting
        if self._in_flight.entries + len(waiting.entries) >= self._entries_bound:
            return 0
        capacity = self._subscription_bound - self._in_flight.messages
        return capacity - waiting.delivered if waiting.entries else capacity

    def free_entries(self) -> int:
        """Return how many more entries can be in flight before a limit applies to them."""
        if not self._tracked:
            return NO_BOUND
        bound = self._limits.in_flight_entries if self.may_untrack else self._entries_bound
        return bound - self._in_flight.entries - len(self._waiting.entries)

    def look_ahead(self) -> int:
        """Return how many more messages may be set aside behind blocked keys."""
        return self._limits.look_ahead_messages - self._waiting.messages[_KEY]

    def bounds_met(self) -> list[Block]:
        """Return the limits that block new messages now. Its cost is constant on average."""
        met = []
        if self.fresh() <= 0:
            is_full = self.free_entries() <= 0 and not self.may_untrack
            met.append(Block.FLIGHT_BOUND if is_full else Block.SUBSCRIPTION_BOUND)
        if self._waiting.entries and self.look_ahead() <= 0:
            met.append(Block.LOOK_AHEAD_BOUND)
        found = self._found_at_bound
        while found and not self.is_at_bound(consumer := next(reversed(found))):
            del found[consumer]
        if found:
            met.append(Block.CONSUMER_BOUND)
        if self._outstanding.has_untracked:
            met.append(Block.TRACKING_BOUND)
        return met


def _bound(policy: int) -> int:
    return policy if policy > 0 else NO_BOUND
