"""Applies the limits of a whole tenant to its topics at one broker.

`broker.service.monitoring.tenant_usage` supplies this broker's share of each rate, and the storage
that the tenant uses in the cluster.
"""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from broker.api.internal_topics import is_reserved
from broker.topic.rates.rate import Limit, Rate
from broker.topic.rates.rate_queue import RateQueue
from magnetar.errors import BacklogQuotaExceeded
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from tenants.tenant_limits import NO_LIMITS, TenantLimits

RATES: Final = (
    "publish_rate_messages",
    "publish_rate_bytes",
    "dispatch_rate_messages",
    "dispatch_rate_bytes",
)
"""The rate limits, in the order of every list of shares or rates."""


class LimitedTopic(Protocol):
    """The members of `Topic` that `TenantQuota` uses."""

    def tenant_limits_changed(self) -> None: ...

    def unrecorded_bytes(self) -> int: ...


class TenantQuota:
    """One tenant's rate limiters and storage limit, shared by its loaded topics."""

    def __init__(self, tenant: str, clock: Clock) -> None:
        self.tenant = tenant
        self._clock = clock
        self.limits = NO_LIMITS
        self.publish = Rate(Limit("publish_rate", 0, 0), clock.monotonic_s())
        self.dispatch = RateQueue(Limit("dispatch_rate", 0, 0), clock)
        self.max_storage_bytes = 0
        self.storage_bytes = 0
        """The last measurement in the whole cluster, plus what this broker has accepted since."""
        self.topics: dict[LimitedTopic, None] = {}
        self.memory_topics = 0
        """How many of `topics` are not persistent."""
        self.publish_waiters: dict[Callable[[], None], None] = {}
        """The callbacks to call when the share of the publish rate changes."""

    @property
    def is_full(self) -> bool:
        """Whether the tenant has reached its storage limit."""
        return 0 < self.max_storage_bytes <= self.storage_bytes

    def refusal(self) -> BacklogQuotaExceeded | None:
        """Return the error with which to reject a new batch, or None to accept it."""
        if not self.is_full:
            return None
        return BacklogQuotaExceeded(
            f"tenant {self.tenant} has reached its storage limit: it stores {self.storage_bytes:,}"
            f" bytes of {self.max_storage_bytes:,} (limit max_storage_bytes); consume messages,"
            " shorten their retention, delete topics, or ask an operator to raise the limit"
        )

    def follow(self, limits: TenantLimits, brokers: int) -> None:
        """Apply new limits. A changed rate is divided equally until `set_shares` is called."""
        self.limits, self.max_storage_bytes = limits, limits.max_storage_bytes
        now_s, tenant = self._clock.monotonic_s(), self.tenant
        amounts = [getattr(limits, name) for name in RATES]
        publish = Limit("publish_rate", amounts[0], amounts[1], tenant=tenant)
        dispatch = Limit("dispatch_rate", amounts[2], amounts[3], tenant=tenant)
        if publish != self.publish.limit:
            self.publish = Rate(publish, now_s)
            self.publish.set_share(amounts[0] / brokers, amounts[1] / brokers, now_s)
        if dispatch != self.dispatch.rate.limit:
            self.dispatch.follow(dispatch)
            self.dispatch.set_share(amounts[2] / brokers, amounts[3] / brokers)
        for topic in [*self.topics]:
            topic.tenant_limits_changed()

    def set_shares(self, shares: Sequence[float]) -> None:
        """Set how much of each of the `RATES` this broker may use."""
        self.publish.set_share(shares[0], shares[1], self._clock.monotonic_s())
        self.dispatch.set_share(shares[2], shares[3])
        for wake in [*self.publish_waiters]:
            wake()


class TenantQuotas:
    """The `TenantQuota` of each tenant that has limits or loaded topics."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._quotas: dict[str, TenantQuota] = {}
        self._exempt = TenantQuota("", clock)

    def get(self, tenant: str) -> TenantQuota | None:
        return self._quotas.get(tenant)

    def follow(self, tenant: str, limits: TenantLimits, brokers: int) -> None:
        """Apply a tenant's new limits. `brokers` is the number of brokers in the cluster."""
        quota = self._obtain(tenant)
        quota.follow(limits, max(brokers, 1))
        self._drop_if_unused(quota)

    def join(self, name: TopicName, topic: LimitedTopic) -> TenantQuota:
        """Return the quota of a topic that is being loaded. An internal topic has no limits."""
        if is_reserved(name):
            return self._exempt
        quota = self._obtain(name.tenant)
        quota.topics[topic] = None
        quota.memory_topics += not name.persistent
        return quota

    def leave(self, name: TopicName, topic: LimitedTopic) -> None:
        if (quota := self._quotas.get(name.tenant)) is not None and topic in quota.topics:
            del quota.topics[topic]
            quota.memory_topics -= not name.persistent
            self._drop_if_unused(quota)

    def _obtain(self, tenant: str) -> TenantQuota:
        if tenant not in self._quotas:
            self._quotas[tenant] = TenantQuota(tenant, self._clock)
        return self._quotas[tenant]

    def _drop_if_unused(self, quota: TenantQuota) -> None:
        if not quota.topics and quota.limits == NO_LIMITS:
            del self._quotas[quota.tenant]
