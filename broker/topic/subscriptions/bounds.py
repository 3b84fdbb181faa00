"""Detects which limits (bounds) a subscription has reached.

Reaching a limit is logged. The consumers are also asked to flush their batched acknowledgements,
which may bring the subscription back under the limit.
"""

import logging

from broker.api.requests import ConsumerEvent
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.subscriptions.host import HelperHost
from magnetar.runtime.clock import Clock

BOUNDS = (
    Block.CONSUMER_BOUND,
    Block.SUBSCRIPTION_BOUND,
    Block.FLIGHT_BOUND,
    Block.LOOK_AHEAD_BOUND,
    Block.DEAD_LETTER_BOUND,
    Block.STATE_NOT_DURABLE,
    Block.TRACKING_BOUND,
    Block.REASONS_BOUND,
)
"""All limits that `bounds_met` can return."""
WARNING_INTERVAL_S = 60.0
"""Minimum time between two warnings about the same limit of a subscription."""

_log = logging.getLogger(__name__)


def bounds_met(subscription: HelperHost) -> list[Block]:
    """Return the limits that the subscription has reached.

    The cost does not grow with the number of consumers or messages.
    """
    met = subscription.view.bounds_met()
    waits_for = subscription.blocking_limit()
    if waits_for is not None:
        met.append(waits_for)
    if subscription.progress.counts.reasons_full:
        met.append(Block.REASONS_BOUND)
    return met


def text_of(subscription: HelperHost, block: Block) -> str:
    """Return the text that explains to operators why delivery is blocked."""
    problem = subscription.state_problem if block is Block.STATE_NOT_DURABLE else None
    return block.value if problem is None else f"{block.value}: {problem}"


class BoundMonitor:
    """Logs a warning when a subscription reaches a limit.

    It also asks the consumers to send their buffered acknowledgements.
    """

    def __init__(self, subscription: HelperHost, clock: Clock) -> None:
        self._subscription = subscription
        self._clock = clock
        self._met: list[Block] = []
        self._notified_consumer_id = 0
        """Consumers up to this id were already asked to flush their acknowledgements."""
        self._logged_s: dict[Block, float] = {}

    def check(self) -> bool:
        """Check for newly reached limits after a pass. Return whether any is reached."""
        was, self._met = self._met, bounds_met(self._subscription)
        for block in self._met:
            if block not in was:
                self._warn(block)
        if self._met:
            self._request_acknowledgements()
        return bool(self._met)

    def _request_acknowledgements(self) -> None:
        consumers = self._subscription.consumers
        if consumers and consumers[-1].consumer_id > self._notified_consumer_id:
            for consumer in consumers:
                if consumer.consumer_id > self._notified_consumer_id:
                    consumer.notify(ConsumerEvent.ACKNOWLEDGE_AT_ONCE)
            self._notified_consumer_id = consumers[-1].consumer_id

    def _warn(self, block: Block) -> None:
        now_s = self._clock.monotonic_s()
        logged_s = self._logged_s.get(block)
        if logged_s is None or now_s - logged_s >= WARNING_INTERVAL_S:
            self._logged_s[block] = now_s
            _log.warning(
                "%s, subscription %s: %s",
                self._subscription.topic_name,
                self._subscription.name,
                text_of(self._subscription, block),
            )
