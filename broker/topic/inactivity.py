"""Finds out since when a topic and its subscriptions are unused, for the policies that delete them.

A use only forgets a time, and the next reading sets it. Times are therefore late rather than early.
They are stored when the topic is unloaded or handed over, and start again after a crash.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from broker.topic.retention.backlog_summary import BACKLOG_BYTES, STORED_BYTES
from broker.topic.retention.holds import SUBSCRIPTION
from broker.topic.state.transaction_records import CursorId
from broker.topic.subscriptions.subscription import Subscription
from ledger.managed_log import ManagedLog
from magnetar.dead_letter import REDRIVE
from magnetar.runtime.clock import Clock
from metadata.activity import KEPT, NO_ACTIVITY, Activity
from metadata.topics import TopicRecord
from tenants.policies import InactiveTopicMode, TopicPolicies

if TYPE_CHECKING:
    from broker.topic.topic import Topic

WHOLE_TOPIC: Final = ""
"""The key of the topic itself, beside the names of its subscriptions."""


def stores_messages(record: TopicRecord) -> bool:
    """Return whether a topic may have any message, whether consumed or not."""
    in_log = any(ledger.entries or not ledger.closed_ms for ledger in record.ledgers)
    beside_log = record.has_schedule or record.compaction.ledgers or record.retained.ledgers
    return bool(in_log or record.pages or beside_log)


def last_uses(activity: Activity, record: TopicRecord, policies: TopicPolicies) -> dict[str, int]:
    """Return the time of the last use, or `KEPT`, of the topic and of each subscription."""
    is_subscribed = (
        activity.has_subscriptions
        and policies.inactive_topic_mode is InactiveTopicMode.NO_SUBSCRIPTIONS
    )
    is_kept = activity.is_kept or is_subscribed or stores_messages(record)
    used_ms = KEPT if is_kept or not activity.used_ms else activity.used_ms
    return {WHOLE_TOPIC: used_ms, **dict(activity.subscriptions or ())}


class Inactivity:
    """The times of the last use in one loaded topic."""

    __slots__ = (
        "_clock",
        "_seen_s",
        "_topic",
        "_used_ms",
        "at_close",
        "cancel_expiry",
        "may_be_expiring",
    )

    def __init__(self, topic: Topic, clock: Clock) -> None:
        self._topic = topic
        self._clock = clock
        self._seen_s = topic.last_used_s
        log = topic.log.managed
        stored = log.activity_before if isinstance(log, ManagedLog) else NO_ACTIVITY
        times_ms = ((WHOLE_TOPIC, stored.used_ms), *(stored.subscriptions or ()))
        self._used_ms = {name: time_ms for name, time_ms in times_ms if 0 < time_ms < KEPT}
        self.at_close = NO_ACTIVITY
        self.may_be_expiring = stored.subscriptions is not None
        """Whether a subscription's expiry may be under way, even if the policy is removed."""
        self.cancel_expiry: Callable[[str], Awaitable[None]] | None = None
        """In a partition, cancels a subscription's expiry, or raises if it is too late for that."""
        self.policies_changed()

    def policies_changed(self) -> None:
        policies = self._topic.policies
        self.may_be_expiring |= bool(policies.subscription_expiry_ms)
        self._used_ms = {
            name: time_ms
            for name, time_ms in self._used_ms.items()
            if (policies.expires_subscriptions if name else policies.expires_topic)
        }

    def used(self, subscription: str) -> None:
        """Note a use of a subscription, which is also a use of the topic."""
        self._used_ms.pop(subscription, None)
        self._used_ms.pop(WHOLE_TOPIC, None)

    def last_uses(self) -> dict[str, int]:
        return last_uses(self._read(), self._topic.log.managed.record, self._topic.policies)

    def last_use_of(self, subscription: Subscription) -> int:
        """Return the time of a subscription's last use, or `KEPT`."""
        if self._is_exempt(subscription):
            self._used_ms.pop(subscription.name, None)
            return KEPT
        if self._is_busy(subscription):
            self._used_ms.pop(subscription.name, None)
            return self._clock.wall_ms() if self._topic.closing else KEPT
        return self._used_ms.setdefault(subscription.name, self._clock.wall_ms())

    def close(self) -> None:
        """Set `at_close`. Call this when new clients are refused, and the others still there."""
        activity = self._read()
        if activity.subscriptions:
            oldest = []
            bytes_left = STORED_BYTES
            for name, time_ms in sorted(activity.subscriptions, key=itemgetter(1)):
                bytes_left -= len(name.encode()) + BACKLOG_BYTES
                if bytes_left >= 0:
                    oldest.append((name, time_ms))
            activity = replace(activity, subscriptions=tuple(oldest))
        self.at_close = activity

    def _read(self) -> Activity:
        topic = self._topic
        activity = NO_ACTIVITY
        if topic.policies.expires_topic:
            activity = self._read_topic()
        if topic.policies.expires_subscriptions:
            times_ms = tuple(
                (subscription.name, self.last_use_of(subscription))
                for subscription in topic.durable_subscriptions()
            )
            # Without stored times, they start again after a failover.
            activity = replace(activity, subscriptions=None if topic.standby else times_ms)
        return activity

    def _read_topic(self) -> Activity:
        topic = self._topic
        is_busy = topic.needs_owner or (topic.fetcher is not None and topic.fetcher.is_in_use)
        if is_busy or topic.last_used_s != self._seen_s:
            self._seen_s = topic.last_used_s
            self._used_ms.pop(WHOLE_TOPIC, None)
        if is_busy:
            return NO_ACTIVITY
        holds = topic.holds.preventing_deletion()
        return Activity(
            used_ms=self._used_ms.setdefault(WHOLE_TOPIC, self._clock.wall_ms()),
            is_kept=topic.has_dead_letters
            or any(hold.kind is not SUBSCRIPTION for hold in holds)
            or any(feature.prevents_deletion for feature in topic.features)
            or any(subscription.is_queue for subscription in topic.durable_subscriptions()),
            has_subscriptions=bool(holds),
        )

    def _is_exempt(self, subscription: Subscription) -> bool:
        topic = self._topic
        return bool(
            not topic.policies.expires_subscriptions
            or topic.has_dead_letters
            or subscription.name == REDRIVE
            or subscription.is_queue
            or subscription.name in topic.replication.subscriptions
            or (topic.policies.replicate_subscriptions and topic.replication.active)
        )

    def _is_busy(self, subscription: Subscription) -> bool:
        topic = self._topic
        cursor = CursorId(subscription.name, subscription.created_ms, subscription.epoch)
        return bool(
            subscription.consumers
            or subscription.absences
            or subscription.dead_lettering.is_forwarding
            or topic.subscribing.is_opening(subscription.group or subscription.name)
            or topic.standby
            or any(
                cursor in transaction.acknowledged
                for transaction in topic.log.transactions.open.values()
            )
        )
