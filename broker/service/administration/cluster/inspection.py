"""The read-only calls between brokers that serve searches, traces, diagnoses and the console."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from broker.service.administration.groups.values import GroupInspection
from broker.service.administration.queues.local import FiguresReport
from broker.service.administration.search.values import (
    PartitionMatches,
    SearchPosition,
    SearchQuery,
)
from broker.service.monitoring.history import BrokerSample
from broker.service.monitoring.topic_history import OwnerHistory, SeriesKey
from broker.service.monitoring.usage import TopicUsage
from magnetar.admin.exchange_values import UnroutableMessages
from magnetar.admin.inspection_values import Finding, MessageTrace
from magnetar.admin.topic_values import TopicStats
from magnetar.admin.values import Refusal
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId


class UsageReport(NamedTuple):
    topics: list[TopicUsage]
    complete: bool
    """False while the broker is still reading the records of its share of the topics."""
    group_members: Mapping[str, int] = {}
    """The members of the consumer groups that the broker coordinates, by topic."""


@dataclass(frozen=True, slots=True)
class TraceTarget:
    """A topic to which an exchange routes a message, and the key that the copy has there."""

    topic: str
    queue: str
    """Empty for the topic of MQTT sessions."""
    key: str
    died_in: str = ""
    """The message's own queue, if the copy would be its dead letter."""


class OwnerTrace(NamedTuple):
    trace: MessageTrace
    targets: tuple[TraceTarget, ...] = ()


@dataclass(frozen=True, slots=True)
class Symptoms:
    """The topics and partitions that may have a problem, worst first, and recent refusals."""

    topics: tuple[TopicStats, ...] = ()
    omitted_topics: int = 0
    """The number of further topics that are blocked, or have a backlog and no consumer."""
    refusals: tuple[Refusal, ...] = ()
    findings: tuple[Finding, ...] = ()
    """What the broker's features know, and the statistics of topics do not show."""
    unroutable: tuple[UnroutableMessages, ...] = ()


class Inspection(Protocol):
    """What one broker can tell. A list holds only the topics whose stats the caller may see."""

    @property
    def groups(self) -> GroupInspection: ...

    async def search(
        self, topic: str, query: SearchQuery, position: SearchPosition, max_messages: int
    ) -> PartitionMatches:
        """Do one step of a search at a partition's owner. With `max_messages` of 0, only count."""

    async def trace(self, topic: str, message_id: MessageId | ScheduledId) -> OwnerTrace:
        """Trace a message at its partition's owner."""

    async def usage(self, prefix: str, *, with_queues: bool = True) -> UsageReport:
        """List the loaded topics and the broker's share of all topics, without loading any.

        `prefix` is "", `TENANT/` or `TENANT/NAMESPACE/`. A topic's full name selects that topic if
        it is loaded here. Without `with_queues`, a row may lack `queue`, which costs as much as all
        its other fields.
        """

    async def queue_figures(self, prefix: str) -> FiguresReport:
        """Like `usage`, for queues. Only brokers and superusers may call it."""

    async def unroutable(self, namespace: str) -> list[UnroutableMessages]:
        """Return the broker's counts of unroutable messages in a namespace, or in all."""

    async def symptoms(self, topic: str) -> Symptoms:
        """List the symptoms, without loading any topic. For one `topic`, list only its refusals."""

    async def history(self, since_ms: int) -> list[BrokerSample]:
        """Return the broker's samples after a time."""

    async def topic_history(
        self, topics: Collection[str], key: SeriesKey, start_ms: int, step_ms: int
    ) -> list[OwnerHistory]:
        """Return what the broker has sampled of these topics. It checks no permission on them."""
