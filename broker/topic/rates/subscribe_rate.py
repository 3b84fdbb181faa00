"""Limits how often each consumer connects to a topic."""

from typing import Final, override

from broker.api.requests import OpenConsumer
from broker.topic.rates.rate import Bucket, per
from magnetar.errors import ConnectionFailed
from tenants.policies import TopicPolicies

NAME_CHARACTERS: Final = 600
"""The maximum length of the text that identifies a consumer for rate limiting.

The text contains names that the client chooses, and stays in memory after the consumer has left.
Truncating it bounds that memory.
"""


class SubscribeRate:
    """Limits how often each consumer of a topic may connect, with one token bucket per consumer.

    A consumer is identified by its host, subscription and name. If there are more than
    `max_consumers` buckets, the bucket of the least recently connected consumer is dropped.
    """

    def __init__(self, policies: TopicPolicies, max_consumers: int) -> None:
        self._max_consumers = max_consumers
        self._limit = policies.subscribe_rate, policies.subscribe_rate_period_s
        self._buckets: dict[str, Bucket] = {}
        self._held_until_s: dict[str, float] = {}

    @override
    def __str__(self) -> str:
        times, period_s = self._limit
        return f"{times:,} connections {per(period_s)} (policy subscribe_rate)"

    def follow(self, policies: TopicPolicies) -> None:
        limit = policies.subscribe_rate, policies.subscribe_rate_period_s
        if limit != self._limit:
            self._limit = limit
            self._buckets.clear()
            self._held_until_s.clear()

    def admit(self, request: OpenConsumer, now_s: float) -> None:
        """Count a connection, or raise ConnectionFailed if the consumer connects too often.

        Clients retry that error automatically.
        """
        if self._limit[0] <= 0:
            return
        consumer = _consumer(request)
        bucket = self._buckets[consumer] = self._buckets.pop(consumer, Bucket(*self._limit, now_s))
        if len(self._buckets) > self._max_consumers:
            oldest = next(iter(self._buckets))
            del self._buckets[oldest]
            self._held_until_s.pop(oldest, None)
        if wait_s := bucket.wait_s(1, now_s):
            self._held_until_s[consumer] = now_s + wait_s
            raise ConnectionFailed(
                f"connecting too often: {consumer} is limited to {self} on topic {request.topic};"
                f" try again in {wait_s:.1f} s"
            )
        bucket.tokens -= 1

    def held(self, now_s: float) -> list[str]:
        """Return the consumers that were refused and may not connect again yet."""
        return [consumer for consumer, until_s in self._held_until_s.items() if until_s > now_s]


def _consumer(request: OpenConsumer) -> str:
    name = f" {request.consumer_name!r}" if request.consumer_name else ""
    consumer = (
        f"consumer{name} of {request.subscription!r}" if request.subscription else f"reader{name}"
    )
    return consumer[:NAME_CHARACTERS] + (f" at {request.host}" if request.host else "")
