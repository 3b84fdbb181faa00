"""Limits a dispatcher to the dispatch rates of its subscription, its topic and its tenant."""

from collections.abc import Sequence

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.rates.rate import Limit
from broker.topic.rates.rate_queue import RateQueue, Resume
from magnetar.runtime.clock import Clock
from tenants.policies import TopicPolicies


def topic_limit(policies: TopicPolicies) -> Limit:
    return Limit(
        "dispatch_rate",
        policies.dispatch_rate_messages,
        policies.dispatch_rate_bytes,
        policies.dispatch_rate_period_s,
    )


def _subscription_limit(policies: TopicPolicies) -> Limit:
    return Limit(
        "subscription_dispatch_rate",
        policies.subscription_dispatch_rate_messages,
        policies.subscription_dispatch_rate_bytes,
        policies.subscription_dispatch_rate_period_s,
    )


class DispatchThrottle:
    """Applies the rate limits of a subscription, its topic and its tenant to one dispatcher.

    The callback `resume` continues dispatch when the limits allow more messages.
    """

    __slots__ = ("_of_subscription", "_resume", "_shared", "queues")

    def __init__(
        self, shared: Sequence[RateQueue], policies: TopicPolicies, clock: Clock, resume: Resume
    ) -> None:
        self._shared = shared
        self._of_subscription = RateQueue(_subscription_limit(policies), clock)
        self._resume = resume
        self.queues: list[RateQueue] = []
        """The rate limiters that have a limit."""
        self.follow(policies)

    def follow(self, policies: TopicPolicies) -> None:
        """Apply new policies. Call this after the shared rate limiters have been updated."""
        self._of_subscription.follow(_subscription_limit(policies))
        self.queues = [one for one in (self._of_subscription, *self._shared) if one.rate.limit]

    @property
    def held_by(self) -> Limit | None:
        """The rate limit that currently pauses the dispatcher, or None."""
        return next((one.rate.limit for one in self.queues if self._resume in one), None)

    def admits(self) -> bool:
        """Return whether the rate limits allow dispatch now."""
        return all(queue.admits(self._resume) for queue in self.queues)

    def affordable(self, entry: StoredEntry, messages: int) -> int:
        """Return how many messages of the entry the rate limits allow now, up to `messages`.

        The result is at least 1. Otherwise a message larger than one second's byte limit could
        never be delivered.
        """
        for queue in self.queues:
            messages = max(1, queue.rate.affordable(messages, len(entry.body) / entry.count))
        return messages

    def spend(self, messages: int, size_bytes: int) -> bool:
        """Charge a delivery to every rate limit. Return False if dispatch must pause."""
        left = [queue.spend(self._resume, messages, size_bytes) for queue in self.queues]
        return all(left)

    def close(self) -> None:
        for queue in self.queues:
            queue.leave(self._resume)
