"""The rules by which a subscription distributes messages.

The mode changes only while the subscription has no consumers.
"""

from dataclasses import dataclass
from functools import cached_property

from broker.api.requests import SubscriptionKind

SHARING = (SubscriptionKind.SHARED, SubscriptionKind.KEY_SHARED)
SINGLE_CONSUMER = (SubscriptionKind.EXCLUSIVE, SubscriptionKind.BROADCAST)


@dataclass(frozen=True)
class Mode:
    """A subscription's type, and the delivery rules that follow from the type.

    If `hold` is true, a failed message blocks later messages with the same key. `partition` is -1
    if the topic is not a partition.
    """

    kind: SubscriptionKind
    hold: bool = False
    partition: int = -1
    prioritized: bool = False
    """Whether messages of a higher priority go first. It needs a mode that promises no order."""
    fifo: bool = False
    """Whether a shared subscription has at most one message per key in flight."""
    ranged: bool = False
    """Whether the consumers of a key-shared subscription name their hash ranges."""

    @cached_property
    def sharing(self) -> bool:
        """Whether several consumers are served at once, each strictly within its permits."""
        return self.kind in SHARING

    @cached_property
    def single_consumer(self) -> bool:
        """Whether only one consumer may attach."""
        return self.kind in SINGLE_CONSUMER

    @cached_property
    def sticky(self) -> bool:
        """Whether each key goes to one consumer at a time."""
        return self.kind is SubscriptionKind.KEY_SHARED

    @cached_property
    def ordered(self) -> bool:
        """Whether messages are ordered per key, which requires dispatch to track keys."""
        return self.sticky or self.hold

    @cached_property
    def in_order(self) -> bool:
        """Whether one consumer at a time gets all messages, in log order."""
        return not self.sharing

    @cached_property
    def waits_for_absent(self) -> bool:
        """Whether a disconnected consumer stays active for a grace period, so it can reconnect."""
        return self.kind is SubscriptionKind.FAILOVER

    @cached_property
    def cumulative(self) -> bool:
        """Whether cumulative acknowledgement is allowed, which requires delivery in log order."""
        return self.in_order and not self.hold

    @cached_property
    def guarded(self) -> bool:
        """Whether dispatch must pause while another broker may still be delivering the topic.

        Two brokers could deliver at the same time while the topic moves between them. Only shared
        subscriptions without `fifo` tolerate that.
        """
        return self.kind is not SubscriptionKind.SHARED or self.fifo
