"""Creates the `Topic` objects of a broker, and their features."""

from collections.abc import Callable

from broker.topic.context import TopicContext
from broker.topic.feature import TopicFeature
from broker.topic.log.topic_log import TopicLog
from broker.topic.meters import MeterRegistry
from broker.topic.topic import Topic
from magnetar.topic import TopicName
from tenants.policies import TopicPolicies


class TopicFactory:
    """Creates topics, and keeps each topic's metric counters registered until the topic closes."""

    def __init__(
        self, context: TopicContext, meters: MeterRegistry, on_closed: Callable[[Topic], None]
    ) -> None:
        self._context = context
        self._meters = meters
        self._on_closed = on_closed
        self._creators: dict[type[TopicFeature], Callable[[Topic], TopicFeature]] = {}

    def add_feature[Feature: TopicFeature](
        self, feature: type[Feature], create: Callable[[Topic], Feature]
    ) -> None:
        """Register a feature. Raises ValueError if a record's kind is taken, or its class wrong."""
        self._context.features.add(feature)
        self._creators[feature] = create

    def create(self, name: str, log: TopicLog, policies: TopicPolicies) -> Topic:
        """Create a topic on an open log. The caller must then load or abandon the topic."""
        meters = self._meters.acquire(TopicName.parse(name))
        topic = Topic(name, log, policies, meters, self._context, self._creators, self._closed)
        topic.standby = policies.standby(self._context.site.peers.own_name)
        return topic

    def _closed(self, topic: Topic) -> None:
        self._meters.release(topic.meters)
        self._on_closed(topic)
