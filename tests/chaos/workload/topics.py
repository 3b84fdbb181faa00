"""The topics of the workload. Each takes another path through the broker."""

from dataclasses import dataclass
from typing import Final

from magnetar import ConsumerType


@dataclass(frozen=True, slots=True)
class Topic:
    consumer_type: ConsumerType
    policies: dict[str, int | str]
    delay_s: float = 0.0

    @property
    def retained(self) -> bool:
        return self.policies.get("retention_minutes") == -1

    @property
    def refuses(self) -> bool:
        """Whether the topic has a quota, which refuses messages while its consumers are slow."""
        return "backlog_quota_bytes" in self.policies


_RETAINED: Final = {"retention_minutes": -1}
TOPICS: Final = {
    "ordered": Topic(ConsumerType.Failover, _RETAINED),
    "keyed": Topic(ConsumerType.KeyShared, {**_RETAINED, "max_ledger_entries": 100}),
    "delayed": Topic(ConsumerType.Shared, _RETAINED, delay_s=1.0),
    "trimmed": Topic(ConsumerType.Shared, {"max_ledger_entries": 10}),
    "bounded": Topic(
        ConsumerType.Shared,
        {**_RETAINED, "backlog_quota_bytes": 600, "backlog_quota_policy": "producer_reject"},
    ),
}
