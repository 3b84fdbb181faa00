"""The objects that all topics of a broker share."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from broker.api.schedule_keys import OtherPartitions
from broker.settings import BrokerLimits
from broker.topic.compaction.compactor import CompactionContext
from broker.topic.dispatch.guard import DispatchGate
from broker.topic.feature import FeatureTable
from broker.topic.forwarding.forward_queue import ForwardContext
from broker.topic.publishing.host import TopicCounters
from broker.topic.publishing.turn import PublishTurn
from broker.topic.rates.tenant_quota import TenantQuotas
from broker.topic.replication.replica import Site
from broker.topic.retention.offloader import OffloadContext
from broker.topic.schedule.memory import ScheduleMemory
from broker.topic.subscriptions.write_timer import WriteTimer, collect_timers
from magnetar.runtime.clock import Clock


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicContext:
    """The limits, budgets and services that all topics of one broker share."""

    limits: BrokerLimits
    clock: Clock
    gate: DispatchGate
    counters: TopicCounters
    turn: PublishTurn
    write_timer: WriteTimer = field(default_factory=WriteTimer)
    collect_timers: Iterator[WriteTimer] = field(default_factory=collect_timers)
    forwarding: ForwardContext
    schedule_memory: ScheduleMemory
    other_partitions: OtherPartitions
    compaction: CompactionContext
    offload: OffloadContext
    features: FeatureTable
    site: Site
    tenant_quotas: TenantQuotas
    level: Callable[[], int]
    """Returns the newest version of the storage format that all brokers in the cluster can read."""
