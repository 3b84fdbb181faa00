"""A subscription's options for failed messages, which are stored with its cursor."""

from __future__ import annotations

from broker.api import HoldFailedKeys, SubscriptionKind
from broker.state.state_records import OptionsSet, StateRecord
from broker.subscriptions.view import SubscriptionView
from magnetar.errors import InvalidArgument, InvalidTopicName
from magnetar.topic import TopicName


def dead_letter_name(topic: str) -> TopicName:
    """Raises InvalidArgument."""
    try:
        name = TopicName.parse(topic)
    except InvalidTopicName as error:
        raise InvalidArgument(f"the dead-letter topic: {error}") from error
    if not name.persistent:
        raise InvalidArgument(
            f"the dead-letter topic {name.full} would not keep its messages; name a persistent one"
        )
    return name


def holds(hold: HoldFailedKeys, kind: SubscriptionKind) -> bool:
    """Whether a failed message holds back the later ones of its key."""
    if hold is HoldFailedKeys.DEFAULT:
        return kind is SubscriptionKind.KEY_SHARED
    return hold is HoldFailedKeys.HOLD


class SubscriptionOptions:
    """The stored options. An empty `dead_letter_topic` means the default one."""

    def __init__(self, subscription: SubscriptionView) -> None:
        self._subscription = subscription
        self.hold = HoldFailedKeys.DEFAULT
        self.max_deliveries = 0
        self.dead_letter_topic = ""
        self.roles: tuple[str, ...] = ()

    def _record(self) -> OptionsSet:
        return OptionsSet(
            self._subscription.name,
            self.hold,
            self.max_deliveries,
            self.dead_letter_topic,
            self.roles,
        )

    def restore(self, record: OptionsSet) -> None:
        self.hold = HoldFailedKeys(record.hold_failed_keys)
        self.max_deliveries = record.max_deliveries
        self.dead_letter_topic = record.dead_letter_topic
        self.roles = record.roles

    def snapshot(self) -> list[StateRecord]:
        """The options' record, unless all have their defaults."""
        record = self._record()
        is_default = record == OptionsSet(self._subscription.name, HoldFailedKeys.DEFAULT, 0, "")
        return [] if is_default else [record]
