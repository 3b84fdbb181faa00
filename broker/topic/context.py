"""The objects that all topics of a broker share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from broker.compaction.compactor import CompactionContext
from broker.forwarding.forward_queue import ForwardContext
from broker.groups.coordinator import GroupContext
from broker.mqtt.context import MqttContext
from broker.publishing.publishing import TopicCounters
from broker.queues.context import QueueContext
from broker.replication.replica import Site
from broker.schedule.memory import ScheduleMemory
from broker.settings import BrokerLimits
from broker.transactions.context import TransactionContext
from magnetar.runtime.clock import Clock


class DispatchGate(Protocol):
    """Reports whether this broker can be sure that it still owns its topics.

    While the broker is unsure, only shared subscriptions may dispatch messages.
    """

    @property
    def open(self) -> bool: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicContext:
    """The limits, budgets and services that all topics of one broker share."""

    limits: BrokerLimits
    clock: Clock
    gate: DispatchGate
    counters: TopicCounters
    forwarding: ForwardContext
    schedule_memory: ScheduleMemory
    compaction: CompactionContext
    groups: GroupContext
    transactions: TransactionContext
    queues: QueueContext
    mqtt: MqttContext
    site: Site
    level: Callable[[], int]
    """Returns the newest version of the storage format that all brokers in the cluster can read."""
