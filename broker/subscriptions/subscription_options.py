"""A subscription's options for failed messages, which are stored with its cursor.

A consumer that attaches while there is no other sets them, even to the defaults. Later consumers
must give the same values or none.
"""

from __future__ import annotations

from broker.conversation import HoldFailedKeys, OpenConsumer, SubscriptionKind
from broker.state.state_records import OptionsSet, StateRecord
from broker.subscriptions.view import SubscriptionView
from magnetar.errors import ConsumerBusy, InvalidArgument, InvalidTopicName
from magnetar.topic import TopicName


def dead_letter_name(topic: str) -> TopicName:
    """Raises InvalidArgument."""
    try:
        name = TopicName.parse(topic)
    except InvalidTopicName as error:
        raise InvalidArgument(f"the dead-letter topic: {error}") from error
    if not name.persistent:
        raise InvalidArgument(
            f"the dead-letter topic {name.full} would not keep its messages; name a persistent one")
    return name


class SubscriptionOptions:
    """The stored options. An empty `dead_letter_topic` means the default one."""

    def __init__(self, subscription: SubscriptionView) -> None:
        self._subscription = subscription
        self.hold = HoldFailedKeys.DEFAULT
        self.max_deliveries = 0
        self.dead_letter_topic = ""
        self.roles: tuple[str, ...] = ()

    def holds(self, kind: SubscriptionKind) -> bool:
        """Whether a failed message holds back the later ones of its key."""
        match self.hold:
            case HoldFailedKeys.DEFAULT:
                return kind is SubscriptionKind.KEY_SHARED
            case HoldFailedKeys.HOLD:
                return True
            case HoldFailedKeys.PASS:
                return False

    def agree(self, request: OpenConsumer) -> OptionsSet | None:
        """Check a new consumer's options; returns the record to store if they change the current
        ones. Raises ConsumerBusy or InvalidArgument."""
        subscription = self._subscription
        wanted = OptionsSet(
            subscription.name, request.hold_failed_keys, request.max_deliveries,
            self._full_name(request.dead_letter_topic), request.roles,
        )
        if not subscription.consumers:
            if wanted == self._record():
                return None
            self.restore(wanted)
            return wanted
        self._refuse_unless_same(request, wanted)
        if wanted.roles in ((), self.roles):
            return None
        self.roles = wanted.roles  # an application can move to a new role while it runs
        return self._record()

    def _full_name(self, topic: str) -> str:
        if not topic:
            return ""
        full = dead_letter_name(topic).full
        own = TopicName.parse(self._subscription.topic_name)
        if full in (own.full, own.base.full):
            raise InvalidArgument("the dead-letter topic of a subscription is another topic")
        return full

    def _refuse_unless_same(self, request: OpenConsumer, wanted: OptionsSet) -> None:
        asked = request.hold_failed_keys
        if asked is not HoldFailedKeys.DEFAULT:
            now, then = self.holds(request.kind), asked is HoldFailedKeys.HOLD
            if now is not then:
                self._busy("hold_failed_keys", _word(now), _word(then))
        if wanted.max_deliveries and wanted.max_deliveries != self.max_deliveries:
            self._busy("max_deliveries", str(self.max_deliveries or "without bound"),
                       str(wanted.max_deliveries))
        target = self._subscription.dead_letter_target
        if wanted.dead_letter_topic and wanted.dead_letter_topic != target:
            self._busy("dead_letter_topic", target, wanted.dead_letter_topic)

    def _busy(self, option: str, now: str, wanted: str) -> None:
        raise ConsumerBusy(
            f"subscription {self._subscription.name!r} is in use with {option} {now}, not"
            f" {wanted}; all its consumers take the same, or leave it open"
        )

    def _record(self) -> OptionsSet:
        return OptionsSet(
            self._subscription.name, self.hold, self.max_deliveries, self.dead_letter_topic,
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
        is_open = record == OptionsSet(self._subscription.name, HoldFailedKeys.DEFAULT, 0, "")
        return [] if is_open else [record]


def _word(hold: bool) -> str:
    return "hold" if hold else "pass"
