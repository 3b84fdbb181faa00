"""The interface of `Subscription` for its helper classes, which avoids circular imports."""

from __future__ import annotations

from typing import Protocol

from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.state.redelivery import RedeliveryCounts
from tenants.policies import TopicPolicies


class SubscriptionView(Protocol):
    """The attributes and methods of `Subscription` that its helper classes use."""

    name: str
    dispatcher: Dispatcher
    counts: RedeliveryCounts

    @property
    def topic_name(self) -> str: ...

    @property
    def consumers(self) -> list[ConsumerSession]: ...

    @property
    def policies(self) -> TopicPolicies: ...

    @property
    def dead_letter_target(self) -> str: ...

    @property
    def state_problem(self) -> str | None: ...

    def blocking_limit(self) -> Block | None: ...

    def lost(self, session: ConsumerSession) -> None: ...
