"""Limits the producers of a topic to its publish rate and its tenant's, with token buckets.

Producers take turns, one batch each. A batch takes its tokens even if that makes the balance
negative, and then waits until the balance is back at zero. This enforces the rate even for a batch
that is larger than the bucket.

The broker does not read the stream of a waiting producer, so at most one frame per producer is
queued. Other streams on the same connection are not affected.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from broker.api.requests import Pace
from broker.topic.publishing.batch import Batch
from broker.topic.publishing.producer import Producer
from broker.topic.rates.rate import Limit, Rate
from broker.topic.rates.tenant_quota import TenantQuota
from magnetar.runtime.clock import Clock
from tenants.policies import TopicPolicies

MIN_PAUSE_S: Final = 0.005
THROTTLED_S: Final = 1.0
"""Roughly how long a producer still counts as throttled after its last batch had to wait."""


class PublishThrottle:
    """Queues batches until the publish rate allows them.

    `admit` is called with each batch when the rate allows that batch. `release` is called when a
    producer has no more queued batches.
    """

    def __init__(
        self,
        policies: TopicPolicies,
        tenant: TenantQuota,
        clock: Clock,
        admit: Callable[[Batch], None],
        release: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._admit = admit
        self._release = release
        self._rate = Rate(_limit(policies), clock.monotonic_s())
        self._tenant = tenant
        self._tenant_rate = tenant.publish
        self._tenant_taken = (0, 0)
        """The value of `taken` in the tenant's rate after `_paid` was charged."""
        self.on = bool(self.limits)
        self.waiting: dict[Producer, deque[Batch]] = {}
        self._paid: Batch | None = None
        """The next batch to admit, if it has already been charged to the rate limit."""
        self._timer: asyncio.TimerHandle | None = None
        self.throttled: dict[Producer, asyncio.TimerHandle] = {}
        """Maps each throttled producer to a timer that checks whether the throttling has ended."""
        self._waited: set[Producer] = set()

    @property
    def limits(self) -> list[Limit]:
        """The limits that apply: the topic's, the tenant's, both or neither."""
        return [one.limit for one in (self._rate, self._tenant_rate) if one.limit]

    def pace_of(self, session: Producer) -> Pace:
        limits = self.limits
        return Pace(
            min((one.messages for one in limits if one.messages > 0), default=0),
            min((one.size_bytes for one in limits if one.size_bytes > 0), default=0),
            session in self.throttled,
        )

    def follow(self, policies: TopicPolicies) -> bool:
        """Apply new limits, including to waiting batches. Return whether they changed."""
        limit = _limit(policies)
        if limit == self._rate.limit and self._tenant_rate is self._tenant.publish:
            return False
        self._refund()
        if limit != self._rate.limit:
            self._rate = Rate(limit, self._clock.monotonic_s())
        self._tenant_rate = self._tenant.publish
        self.on = bool(self.limits)
        self._serve()
        return True

    def submit(self, batch: Batch) -> None:
        """Admit the batch now, or when the rate allows it."""
        session = batch.session
        self.waiting.setdefault(session, deque()).append(batch)
        if self._timer is None:
            self._serve()
        if session in self.waiting:
            self._waited.add(session)
            if session not in self.throttled:
                self._check_still_throttled(session)
                session.on_pace()

    def charge(self, messages: int, size_bytes: int) -> None:
        """Take the tokens for a batch that is stored at once."""
        now_s = self._clock.monotonic_s()
        self._rate.take(messages, size_bytes, now_s)
        if self._tenant_rate.limit:
            self._tenant_rate.take(messages, size_bytes, now_s)

    def debt_s(self) -> float:
        if not self.on:
            return 0.0
        now_s = self._clock.monotonic_s()
        return max(self._rate.wait_s(0, now_s), self._tenant_rate.wait_s(0, now_s))

    def leave(self, session: Producer) -> None:
        """Drop a departed producer's queued batches, and refund their rate-limit tokens."""
        self._waited.discard(session)
        if (timer := self.throttled.pop(session, None)) is not None:
            timer.cancel()
        batches = self.waiting.pop(session, None)
        if batches and batches[0] is self._paid:
            self._refund()
            self._serve_in(0)

    def _refund(self) -> None:
        if self._paid is not None:
            self.charge(-self._paid.count, -len(self._paid.body))
            self._paid = None

    def _serve(self) -> None:
        wait_s = 0.0
        while self.waiting:
            session, batches = next(iter(self.waiting.items()))
            if self._paid is None:
                self._paid = batches[0]
                self.charge(self._paid.count, len(self._paid.body))
                self._tenant_taken = self._tenant_rate.taken
            now_s = self._clock.monotonic_s()
            of_tenant_s = self._tenant_rate.wait_for_s(self._tenant_taken, now_s)
            if wait_s := max(self._rate.wait_s(0, now_s), of_tenant_s):
                break
            batch = batches.popleft()
            self._paid = None
            del self.waiting[session]
            if batches:
                self.waiting[session] = batches
            else:
                self._release()
            self._admit(batch)
        self._serve_in(wait_s)

    def _serve_in(self, wait_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._tenant.publish_waiters.pop(self._serve, None)
        if self.waiting:
            self._tenant.publish_waiters[self._serve] = None
            self._timer = asyncio.get_running_loop().call_later(
                max(wait_s, MIN_PAUSE_S), self._serve
            )

    def _check_still_throttled(self, session: Producer) -> None:
        if session in self._waited or session in self.waiting:
            self._waited.discard(session)
            self.throttled[session] = asyncio.get_running_loop().call_later(
                THROTTLED_S, self._check_still_throttled, session
            )
        else:
            del self.throttled[session]
            session.on_pace()


def _limit(policies: TopicPolicies) -> Limit:
    return Limit("publish_rate", policies.publish_rate_messages, policies.publish_rate_bytes)
