"""Carries the steps of transactions to the owners of their topics, and applies them there."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from broker.access.context import acting_as
from broker.api.internal_topics import GROUP_TOPICS
from broker.api.requests import SYSTEM
from broker.api.transactions import Status
from broker.cluster.leaders import Leaders
from broker.cluster.owner_calls import call_owners
from broker.features.transactions.api import Action, StepResult, TransactionStep
from broker.features.transactions.feature import TransactionFeature
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError, OperationTimeout
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration
from serverlib.runtime.cycles import free_when_unused

TIMEOUT_S: Final = 5.0
"""The time for a step at one topic. A coordinator's step, which includes others, has twice that."""
TAKEOVER_S: Final = 2.0
"""The additional time for replacing an owner that has not responded."""
MAX_CONCURRENT: Final = 128

Results = dict[str, StepResult | MagnetarError]
SendStep = Callable[
    [BrokerRegistration, TransactionStep, Sequence[str]],
    Awaitable[Mapping[str, StepResult | MagnetarError]],
]
"""Calls `TransactionRouter.receive` at another broker."""


class TransactionRouter:
    """Sends and receives the steps of transactions. Callers retry the topics that failed."""

    def __init__(self, leaders: Leaders, send: SendStep, broker_id: str) -> None:
        self._leaders = leaders
        self._send = send
        self._broker_id = broker_id

    async def route(self, step: TransactionStep, topics: Sequence[str]) -> Results:
        """Apply a step at each of the topics, with one request per broker."""
        results = _timeouts(topics)

        async def call(owner: BrokerRegistration, own: list[str]) -> None:
            if owner.broker_id == self._broker_id:
                results.update(await self.receive(step, own))
            else:
                async with asyncio.timeout(_timeout_s(step) + 1):
                    results.update(await self._send(owner, step, own))

        with acting_as(SYSTEM), suppress(TimeoutError):
            async with asyncio.timeout(_timeout_s(step) + 1 + TAKEOVER_S):
                results.update(await call_owners(self._leaders, [*results], call))
        return results

    async def receive(self, step: TransactionStep, topics: Sequence[str]) -> Results:
        """Apply a step at topics of this broker."""
        results = _timeouts(topics)
        remaining = iter([*results])

        async def work() -> None:
            for topic in remaining:
                try:
                    results[topic] = await self._apply(step, TopicName.parse(topic))
                except MagnetarError as error:
                    results[topic] = error
                    free_when_unused(error)

        with suppress(TimeoutError):
            async with asyncio.timeout(_timeout_s(step)):
                count = min(len(results), MAX_CONCURRENT)
                await (work() if count == 1 else all_done(work() for _ in range(count)))
        return results

    async def _apply(self, step: TransactionStep, name: TopicName) -> StepResult:
        action, info = step.action, step.transaction
        creates = action is Action.BEGIN or (action is Action.JOIN and name.local in GROUP_TOPICS)
        topic = await (self._leaders.open_hidden if creates else self._leaders.open)(name)
        feature = topic.features.open(TransactionFeature)
        status = Status.COMMITTED if action in (Action.COMMIT, Action.APPLY) else Status.ABORTED
        match action:
            case Action.BEGIN:
                coordinator = feature.open_coordinator()
                return await coordinator.begin(info.role, info.timeout_ms, step.participants)
            case Action.ADD:
                await feature.open_coordinator().add(
                    info.transaction_id, info.role, step.participants, step.uses
                )
            case Action.DESCRIBE:
                return await feature.open_coordinator().describe(info.transaction_id)
            case Action.COMMIT | Action.ABORT:
                await feature.open_coordinator().end(info.transaction_id, info.role, status)
            case Action.FORCE_ABORT:
                coordinator, tenants = feature.open_coordinator(), {*step.participants}
                return StepResult(
                    status=await coordinator.force_abort(info.transaction_id, tenants)
                )
            case Action.RESOLVE:
                return StepResult(
                    status=await feature.open_coordinator().status_of(info.transaction_id)
                )
            case Action.JOIN:
                await feature.open_participant().join(info)
            case Action.APPLY | Action.DISCARD:
                await feature.open_participant().end(info.transaction_id, status)
        return StepResult()


def _timeout_s(step: TransactionStep) -> float:
    has_others = step.action in (Action.ADD, Action.COMMIT, Action.ABORT, Action.FORCE_ABORT)
    return 2 * TIMEOUT_S if has_others else TIMEOUT_S


def _timeouts(topics: Sequence[str]) -> Results:
    late = OperationTimeout("a broker did not finish a step of the transaction in time; try again")
    return dict.fromkeys(topics, late)
