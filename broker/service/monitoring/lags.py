"""The lag of each subscription and Kafka group in one topic or partition, without I/O."""

import asyncio
import heapq
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.features.groups.feature import GROUP, Groups
from broker.topic.lag_meter import LagMeter, LagTotals, unloaded_lag
from broker.topic.retention.holds import SUBSCRIPTION, Hold
from broker.topic.topic import Topic
from magnetar.admin.topic_values import Lag
from magnetar.runtime.clock import Clock
from metadata.unloaded_state import UnloadedState
from serverlib.in_turns import in_turns

BACKLOGS_PER_TURN: Final = 80
"""The topics whose backlogs a periodic loop counts in one turn of the event loop."""
AGES_INTERVAL_S: Final = 15.0
MAX_AGED_TOPICS: Final = 1_000
"""The number of topics, those with the largest backlogs, whose ages a broker keeps up to date."""
MAX_AGED_AT_ONCE: Final = 100
"""The number of topics whose ages a list reads before it responds."""


class LagSubject(NamedTuple):
    """A subscription, a member of a broadcast subscription, or a group."""

    kind: str
    """The `HoldKind.code`."""
    name: str
    backlog_messages: int
    oldest_ms: int
    is_upper_bound: bool
    unacknowledged_messages: int = 0
    consumers: int = 0
    is_durable: bool = True
    totals: LagTotals | None = None
    meter: LagMeter | None = None
    """Both are None in an unloaded topic."""
    is_uncommitted: bool = False

    def lag(self) -> Lag:
        backlog = Lag(self.backlog_messages, self.oldest_ms, is_upper_bound=self.is_upper_bound)
        if self.meter is None or self.totals is None:
            return unloaded_lag(backlog)
        return self.meter.read(self.totals, backlog)


def of_loaded(topic: Topic) -> Iterator[LagSubject]:
    for subscription in topic.state.subscriptions.values():
        messages = subscription.backlog.messages
        yield LagSubject(
            kind=SUBSCRIPTION.code,
            name=subscription.name,
            backlog_messages=messages,
            oldest_ms=messages
            and topic.backlogs.estimated_ms(Hold(SUBSCRIPTION, subscription.name, 0)),
            is_upper_bound=subscription.backlog.is_upper_bound,
            unacknowledged_messages=subscription.view.messages_in_flight,
            consumers=len(subscription.consumers),
            is_durable=subscription.durable,
            totals=subscription.backlog.lag_totals,
            meter=subscription.backlog.lag_meter,
        )
    yield from groups_of(topic)


def groups_of(topic: Topic) -> Iterator[LagSubject]:
    if (groups := topic.features.get(Groups)) is not None:
        for hold in topic.holds.of_kind(GROUP):
            messages = topic.holds.backlog_messages(hold)
            yield LagSubject(
                kind=GROUP.code,
                name=hold.name,
                backlog_messages=messages,
                oldest_ms=messages and topic.backlogs.estimated_ms(hold),
                is_upper_bound=topic.holds.is_upper_bound(hold),
                totals=groups.commits.totals(hold.name),
                meter=groups.commits.meter(hold.name),
                is_uncommitted=hold.is_assumed,
            )


def of_unloaded(state: UnloadedState) -> Iterator[LagSubject]:
    """Yield those that had a backlog at the unload."""
    for backlog in state.backlogs:
        yield LagSubject(SUBSCRIPTION.code, *backlog)
    for hold in state.holds:
        if hold.kind == GROUP.code:
            yield LagSubject(
                hold.kind,
                hold.name,
                hold.backlog_messages,
                hold.oldest_backlog_ms,
                hold.is_upper_bound,
            )


async def read_ages(topics: Iterable[Topic]) -> None:
    """Read the oldest messages of the largest backlogs, all within one short timeout."""
    largest = await _largest(topics, MAX_AGED_AT_ONCE)
    await asyncio.gather(*(topic.backlogs.read_ages() for topic in largest))


async def keep_ages(registry: TopicRegistry, clock: Clock) -> None:
    """Read the ages of backlogs until cancelled, because a scrape of the metrics cannot."""
    while True:
        await clock.sleep(AGES_INTERVAL_S)
        await _read_ages_in_turn(registry)


async def _read_ages_in_turn(registry: TopicRegistry) -> None:
    names = [topic.name for topic in await _largest(registry.all(), MAX_AGED_TOPICS)]
    async for name in in_turns(names, 10):
        if (topic := registry.get(name)) is not None and not topic.closing:
            await topic.backlogs.read_ages()


async def _largest(topics: Iterable[Topic], count: int) -> list[Topic]:
    """Return the topics with the largest backlogs. Those without any forget their ages."""
    behind = []
    async for topic in in_turns(topics, BACKLOGS_PER_TURN):
        if topic.closing:
            continue
        if messages := sum(one.messages for one in topic.holds.backlogs()):
            behind.append((messages, topic))
        else:
            topic.backlogs.forget_ages((SUBSCRIPTION.code, GROUP.code))
    return [topic for _, topic in heapq.nlargest(count, behind, itemgetter(0))]
