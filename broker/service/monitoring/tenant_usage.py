"""Measures the tenants that have limits, and divides their rates among the brokers.

Each second, a broker writes its part of the usage and reads the other brokers', if they changed.
Storage is the sum of two parts that do not overlap: the sizes in topics' records, which the
inventory follows whether or not a topic is loaded, and the open ledgers, which only owners know.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from broker.service.monitoring.inventory import TopicInventory
from broker.service.monitoring.orphans import Orphans
from broker.topic.rates.rate import Bucket
from broker.topic.rates.tenant_quota import RATES, TenantQuota, TenantQuotas
from magnetar.errors import MagnetarError
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock, yield_to_loop
from metadata.brokers import BrokerDirectory
from metadata.tenant_usage import BrokerUsage, UsageReport, UsageReports
from tenants.tenant_limits import TenantLimitsCache

INTERVAL_S: Final = 1.0
STORAGE_WINDOW_S: Final = 4.0
"""The largest measurement of this time counts. A ledger that was just closed is in no report."""
HEADROOM: Final = 1.25
"""A broker that is not throttled asks for this multiple of what it uses."""
THROTTLED_FROM: Final = 0.9
"""The part of its share from which a broker counts as throttled."""
IDLE_SHARE: Final = 0.05
"""The part of an equal share that an idle broker keeps."""
TOPICS_PER_TURN: Final = 200

_log = logging.getLogger(__name__)


def share_of(limit: int, index: int, own: BrokerUsage, others: Sequence[BrokerUsage]) -> float:
    """Return a broker's max-min fair share of the rate with this index in `RATES`.

    What no broker asks for is divided equally, so the shares of all brokers add up to the limit.
    """
    brokers = [own, *(one for one in others if one.rates)]

    def demand(usage: BrokerUsage) -> float:
        if index in usage.throttled:
            return math.inf
        used = usage.rates[index] if usage.rates else 0
        return max(HEADROOM * used, IDLE_SHARE * limit / len(brokers))

    left = float(limit)
    for number, wanted in enumerate(sorted(map(demand, brokers))):
        if wanted > (level := left / (len(brokers) - number)):
            return min(demand(own), level)
        left -= wanted
    return demand(own) + left / len(brokers)


@dataclass(slots=True)
class _Measurements:
    """What a broker remembers of one tenant between two rounds."""

    time_s: float
    taken: dict[Bucket, int] = field(default_factory=dict)
    storage: deque[tuple[float, int]] = field(default_factory=deque)


class TenantUsageExchange:
    """Keeps the quotas of this broker's tenants in line with their limits and their usage."""

    def __init__(
        self,
        reports: UsageReports,
        limits: TenantLimitsCache,
        quotas: TenantQuotas,
        inventory: TopicInventory,
        orphans: Orphans,
        directory: BrokerDirectory,
        broker_id: BrokerId,
        clock: Clock,
    ) -> None:
        self._reports = reports
        self._limits = limits
        self._quotas = quotas
        self._inventory = inventory
        self._orphans = orphans
        self._directory = directory
        self._broker_id = broker_id
        self._clock = clock
        self._measurements: dict[str, _Measurements] = {}
        self._own: UsageReport = {}
        self._others: list[UsageReport] = []
        self._limits_changed = asyncio.Event()
        limits.on_change(self._follow)

    def parts(self, tenant: str) -> list[BrokerUsage]:
        """Return each broker's last report about a tenant."""
        return [one[tenant] for one in (self._own, *self._others) if tenant in one]

    def storage_bytes(self, tenant: str) -> int:
        """Return the figure that is compared with the tenant's storage limit."""
        quota = self._quotas.get(tenant)
        return 0 if quota is None else quota.storage_bytes

    def lacks_topics(self, tenant: str) -> bool:
        """Return whether `storage_bytes` is a lower bound, as after a broker's crash."""
        return any(one.lacks_topics for one in self.parts(tenant))

    def memory_topics(self, tenant: str) -> int:
        """Return the number of a tenant's non-persistent topics in the cluster."""
        quota = self._quotas.get(tenant)
        elsewhere = sum(one[tenant].memory_topics for one in self._others if tenant in one)
        return elsewhere + (0 if quota is None else quota.memory_topics)

    async def run(self) -> None:
        """Exchange reports until cancelled. Without limits, this does nothing."""
        try:
            while True:
                self._limits_changed.clear()
                if self._limits.limited or self._own:
                    await self.exchange()
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERVAL_S if self._limits.limited else None):
                        await self._limits_changed.wait()
        finally:
            self._reports.clear_cache()

    async def exchange(self) -> None:
        """Measure, write and read once. During an outage, the others' last reports stay in use."""
        quotas = [*filter(None, map(self._quotas.get, self._limits.limited))]
        own, estimates = dict[str, BrokerUsage](), dict[str, int]()
        orphaned = {name.split("/")[2] for name in self._orphans.names()}
        for quota in quotas:
            estimates[quota.tenant] = quota.storage_bytes
            lacks_topics = quota.tenant in orphaned or self._inventory.is_catching_up
            usage = replace(await self._measure(quota), lacks_topics=lacks_topics)
            if usage != BrokerUsage():
                own[quota.tenant] = usage
        self._own = own
        try:
            await self._reports.write(self._broker_id, own)
            self._others = await self._reports.of_others(self._broker_id)
        except MagnetarError as error:
            _log.debug("the usage of tenants could not be exchanged: %s", error)
        for quota in quotas:
            if (known := self._measurements.get(quota.tenant)) is not None:
                self._divide_rates(quota)
                accepted_bytes = quota.storage_bytes - estimates[quota.tenant]
                quota.storage_bytes = self._recent_storage(quota.tenant, known) + accepted_bytes

    def _follow(self, tenant: str) -> None:
        self._quotas.follow(tenant, self._limits.of(tenant), len(self._directory.all()))
        if tenant in self._limits.limited:
            self._measurements.setdefault(tenant, _Measurements(self._clock.monotonic_s()))
        else:
            self._measurements.pop(tenant, None)
        self._limits_changed.set()

    async def _measure(self, quota: TenantQuota) -> BrokerUsage:
        size_bytes = 0
        for number, topic in enumerate([*quota.topics], 1):
            size_bytes += topic.unrecorded_bytes()
            if number % TOPICS_PER_TURN == 0:
                await yield_to_loop()
        size_bytes += self._inventory.stored_bytes(quota.tenant)
        if not quota.topics or (known := self._measurements.get(quota.tenant)) is None:
            return BrokerUsage(size_bytes)
        now_s, rates, throttled = self._clock.monotonic_s(), [], []
        elapsed_s = max(now_s - known.time_s, INTERVAL_S)
        buckets = (*quota.publish.buckets, *quota.dispatch.rate.buckets)
        for index, bucket in enumerate(buckets):
            rate = (bucket.taken - known.taken.get(bucket, 0)) / elapsed_s
            is_limited = getattr(quota.limits, RATES[index]) > 0
            rates.append(max(round(rate), 0) if is_limited else 0)
            if is_limited and (rate >= THROTTLED_FROM * bucket.per_s or bucket.wait_s(1, now_s)):
                throttled.append(index)
        known.time_s, known.taken = now_s, {bucket: bucket.taken for bucket in buckets}
        return BrokerUsage(size_bytes, quota.memory_topics, tuple(rates), tuple(throttled))

    def _divide_rates(self, quota: TenantQuota) -> None:
        own = self._own.get(quota.tenant, BrokerUsage())
        others = [one[quota.tenant] for one in self._others if quota.tenant in one]
        limits = (getattr(quota.limits, name) for name in RATES)
        quota.set_shares([share_of(one, index, own, others) for index, one in enumerate(limits)])

    def _recent_storage(self, tenant: str, known: _Measurements) -> int:
        now_s, recent = self._clock.monotonic_s(), known.storage
        while recent and recent[0][0] < now_s - STORAGE_WINDOW_S:
            recent.popleft()
        recent.append((now_s, sum(one.storage_bytes for one in self.parts(tenant))))
        return max(size_bytes for _, size_bytes in recent)
