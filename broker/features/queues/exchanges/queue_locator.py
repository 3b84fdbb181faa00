"""Finds the broker to which the link to a queue or to a namespace's topology connects."""

from dataclasses import dataclass
from typing import Final

from broker.cluster.links.server import LinkServer
from broker.features.queues.routing.names import mqtt_topic, queue_topic, topology_topic
from broker.features.queues.routing.values import Queue
from magnetar.abridge import quoted
from magnetar.errors import TopicNotFound
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory

DIRECTORY_LAG_S: Final = 1.0
"""How long a broker that has just registered may be missing from another one's directory."""


def keeper_gone(queue: Queue) -> TopicNotFound:
    """Return the error for a temporary queue whose broker has stopped."""
    return TopicNotFound(
        f"temporary queue {quoted(queue.name)} was deleted when its broker stopped; declare it"
        " again"
    )


@dataclass(frozen=True, slots=True)
class QueueLocator:
    """Returns addresses for links, with "" for this broker. See `LinkServer.owner_of`."""

    links: LinkServer
    directory: BrokerDirectory
    clock: Clock

    async def coordinator_of(self, namespace: str, unreachable: str, *, create: bool) -> str:
        """Return the address of the broker that owns a namespace's topology."""
        return await self.links.owner_of(topology_topic(namespace), unreachable, create=create)

    async def mqtt_owner_of(self, namespace: str, unreachable: str, *, create: bool) -> str:
        """Return the address of the broker that owns a namespace's MQTT sessions."""
        return await self.links.owner_of(mqtt_topic(namespace), unreachable, create=create)

    async def owner_of(self, namespace: str, queue: Queue, create: bool, unreachable: str) -> str:
        """Return the address of a queue's owner. Raises TopicNotFound."""
        if queue.incarnation:
            return await self._keeper_of(queue)
        return await self.links.owner_of(queue_topic(namespace, queue), unreachable, create=create)

    async def _keeper_of(self, queue: Queue) -> str:
        """Return the address of the broker that has a temporary queue in memory."""
        for wait_s in (0, DIRECTORY_LAG_S):
            await self.clock.sleep(wait_s)
            if queue.incarnation == self.links.locator.membership.me().incarnation:
                return ""
            for broker in self.directory.all():
                if broker.incarnation == queue.incarnation:
                    return str(broker.address)
        raise keeper_gone(queue)
