"""A subscription's properties and its options for failed messages, stored with its cursor."""

from broker.api.requests import HoldFailedKeys, SubscriptionKind
from broker.topic.state.state_records import OptionsSet, PropertiesSet, StateRecord
from broker.topic.state.subscription_name import group_of
from broker.topic.subscriptions.host import HelperHost
from magnetar.errors import InvalidArgument, InvalidTopicName
from magnetar.topic import TopicName
from tenants.group_policies import DeadLetterRule, dead_letter_rule_of


def dead_letter_name(topic: str) -> TopicName:
    """Parse the name of a dead-letter topic.

    Raises InvalidArgument if it is invalid or not persistent.
    """
    try:
        name = TopicName.parse(topic)
    except InvalidTopicName as error:
        raise InvalidArgument(f"invalid dead-letter topic: {error}") from error
    if not name.persistent:
        raise InvalidArgument(f"the dead-letter topic must be persistent, got {name.full}")
    return name


def dead_letter_rule(policy: str, topic: str, subscription: str) -> DeadLetterRule | None:
    """Return what the policy `dead_letter_policies` says of a subscription, with a full name."""
    rule = dead_letter_rule_of(policy, group_of(subscription))
    if rule is None or not rule.topic:
        return rule
    source = TopicName.parse(topic).base
    target = TopicName(True, source.tenant, source.namespace, rule.topic)
    return None if target == source else rule._replace(topic=target.full)


def failures_block_keys(hold: HoldFailedKeys, kind: SubscriptionKind) -> bool:
    """Return whether a failed message blocks later messages with the same key."""
    if hold is HoldFailedKeys.DEFAULT:
        return kind is SubscriptionKind.KEY_SHARED
    return hold is not HoldFailedKeys.PASS


class SubscriptionOptions:
    """A subscription's stored options. An empty `dead_letter_topic` selects the default topic."""

    def __init__(self, subscription: HelperHost) -> None:
        self._subscription = subscription
        self.hold = HoldFailedKeys.DEFAULT
        self.max_deliveries = 0
        self.dead_letter_topic = ""
        self.roles: tuple[str, ...] = ()
        """The roles of the client that chose the dead-letter topic, which publish to it."""
        self.properties: tuple[tuple[str, str], ...] = ()

    def _record(self) -> OptionsSet:
        return OptionsSet(
            self._subscription.name,
            self.hold,
            self.max_deliveries,
            self.dead_letter_topic,
            self.roles,
        )

    def restore(self, record: OptionsSet | PropertiesSet) -> None:
        if isinstance(record, PropertiesSet):
            self.properties = record.properties
            return
        self.hold = HoldFailedKeys(record.hold_failed_keys)
        self.max_deliveries = record.max_deliveries
        self.dead_letter_topic = record.dead_letter_topic
        self.roles = record.roles

    def snapshot(self) -> list[StateRecord]:
        """Return the state records of what differs from the defaults."""
        record = self._record()
        is_default = record == OptionsSet(self._subscription.name, HoldFailedKeys.DEFAULT, 0, "")
        records: list[StateRecord] = [] if is_default else [record]
        if self.properties:
            records.append(PropertiesSet(self._subscription.name, self.properties))
        return records
