"""Moves expired messages to the dead-letter topic on time, in subscriptions without consumers.

In a subscription with consumers, the dispatcher moves the expired messages. The timer runs only if
the policy `dead_letter_expired` is set. Otherwise expired messages are simply dropped. Dropping is
not urgent, so it is left to periodic maintenance.
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final, Protocol

from broker.topic.replication.topic_replication import TopicReplication
from broker.topic.subscriptions.subscription import Subscription
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from tenants.policies import TopicPolicies

PAUSE_MS: Final = 40
"""The minimum time between two expiry checks, so that a busy topic expires messages in batches."""

_log = logging.getLogger(__name__)


class ExpiringTopic(Protocol):
    policies: TopicPolicies
    closing: bool

    @property
    def name(self) -> str: ...

    @property
    def replication(self) -> TopicReplication: ...

    def durable_subscriptions(self) -> Iterator[Subscription]: ...


class ExpiryTimer:
    """Expires a topic's messages as soon as their time to live ends. It uses at most one timer or
    task.
    """

    __slots__ = ("_clock", "_requested", "_task", "_timer", "_topic")

    def __init__(self, topic: ExpiringTopic, clock: Clock) -> None:
        self._topic = topic
        self._clock = clock
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._requested = False

    def check_soon(self) -> None:
        """Schedule an expiry check.

        Call this when a subscription has a new oldest message, or has lost its last consumer.
        """
        if self._topic.policies.dead_letter_expired and not self._requested:
            self._requested = True
            if self._task is None:
                self._set(min(PAUSE_MS, self._left_ms()))

    def close(self) -> None:
        for pending in (self._timer, self._task):
            if pending is not None:
                pending.cancel()

    def _left_ms(self) -> float:
        if self._timer is None:
            return PAUSE_MS
        return (self._timer.when() - asyncio.get_running_loop().time()) * 1000

    def _set(self, delay_ms: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self._topic.closing:
            self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._start)

    def _start(self) -> None:
        self._timer, self._requested = None, False
        self._task = asyncio.get_running_loop().create_task(self._run(), name="expiry")

    async def _run(self) -> None:
        dues_ms: list[int] = []
        try:
            for subscription in list(self._topic.durable_subscriptions()):
                if (due_ms := await self._expire(subscription)) is not None:
                    dues_ms.append(due_ms)
        finally:
            self._task = None
        if self._requested:
            self._set(PAUSE_MS)
        elif dues_ms:
            self._set(max(min(dues_ms) - self._clock.wall_ms(), PAUSE_MS))

    async def _expire(self, subscription: Subscription) -> int | None:
        topic = self._topic
        if topic.closing or not topic.policies.dead_letter_expired:
            return None
        if subscription.consumers or subscription.deleted:
            return None
        if subscription.name in topic.replication.subscriptions:
            return None  # a consumer in another cluster may be handling the message
        try:
            return await subscription.backlog_expiry.run_without_consumers()
        except MagnetarError as error:  # maintenance retries, and warns
            _log.debug("%s, %s: expiry was postponed: %s", topic.name, subscription.name, error)
            return None
