"""The link that takes the messages of `amq.topic` to the owner of a namespace's MQTT sessions."""

from collections.abc import Awaitable, Callable
from typing import override

from broker.cluster.links.link import LinkContext
from broker.cluster.links.link_pb2 import Open
from broker.features.queues.exchanges.queue_link import QueueLink
from broker.features.queues.routing.values import MQTT_SESSIONS
from magnetar.errors import MagnetarError, TopicNotFound


class MqttSessionsLink(QueueLink):
    """Publishes as to a queue. With `create`, a waiting message creates a missing topic."""

    def __init__(
        self,
        context: LinkContext,
        namespace: str,
        find_owner: Callable[..., Awaitable[str]],
        on_closed: Callable[[], None] = lambda: None,
        *,
        create: bool = False,
    ) -> None:
        super().__init__(context, namespace, MQTT_SESSIONS, find_owner, on_closed)
        self._open = Open(joined_namespace=namespace, producer_name=self.appender.producer_name)
        self._find_mqtt_owner = find_owner
        self._may_create = create

    @override
    async def find_owner(self, unreachable: str) -> str:
        return await self._find_mqtt_owner(unreachable, create=self._may_create and self.is_busy)

    @override
    def is_final(self, error: MagnetarError) -> bool:
        """Like `Link.is_final`, but retry after TopicNotFound if that creates the topic."""
        creates = self._may_create and self.is_busy and type(error) is TopicNotFound
        return super().is_final(error) and not creates
