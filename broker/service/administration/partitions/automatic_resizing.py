"""Makes the resizes that the leader has decided, and tells `doctor` what prevents one."""

import logging
from collections.abc import Iterator
from typing import Final

from broker.access.context import acting_as, require_principal
from broker.access.rules import STATS, Resource
from broker.api.requests import SYSTEM
from broker.cluster.balance.resize_decision import (
    Resize,
    TopicUse,
    brokers_with_room,
    topics_of,
)
from broker.service.administration.partitions.resizing import Resizing
from broker.service.administration.routing import Owner, Routing
from broker.service.broker import Broker
from broker.service.doctor import partition_rules
from magnetar.admin.inspection_values import Finding
from magnetar.errors import InvalidArgument, MagnetarError, ResourceInUse, TopicTerminated
from magnetar.topic import TopicName

MAX_EXAMINED: Final = 20
TENANT_LIMIT: Final = "its tenant has reached the limit max_topics"

_log = logging.getLogger(__name__)


class AutomaticResizing:
    def __init__(self, broker: Broker, routing: Routing, resizing: Resizing) -> None:
        self._broker = broker
        self._routing = routing
        self._resizing = resizing

    async def make(self, resize: Resize) -> None:
        """Resize a topic, and move its new partitions. Raises MagnetarError if that is refused."""
        name = TopicName.parse(resize.topic)
        await self._broker.internal_topics.refuse("resize", name)
        for partitions in _attempts(resize):
            try:
                await self._resizing.resize_automatically(resize._replace(partitions=partitions))
                break
            except InvalidArgument:  # a limit on topics may leave room for fewer partitions
                if partitions <= resize.size.partitions + 1:
                    raise
        added = range(resize.size.partitions, partitions)
        for number, target in zip(added, resize.targets, strict=False):
            await self._place(name.with_partition(number), target)

    async def _place(self, partition: TopicName, target: str) -> None:
        async def owner_of(owner: Owner, name: str) -> str:
            return (await owner.topics.stats(name)).owner

        try:
            source = await self._routing.at_owner(partition, owner_of)
            await self._broker.balancer.peer(source).hand_off(partition.full, target)
        except MagnetarError as error:
            _log.info("%s is left to load balancing: %s", partition.full, error)

    async def add_findings(self, found: list[Finding], only_topic: str) -> None:
        """Add the topics that need more partitions, as far as the principal may see them."""
        broker = self._broker
        leader = broker.balancer.leader
        with acting_as(SYSTEM):
            loads = await leader.collect()
        short = [
            one
            for one in topics_of(loads, broker.settings.limits.balance)
            if only_topic in ("", one.topic) and (one.hot or 0 < one.size.partitions < one.lowest)
        ]
        examined = 0
        for topic in sorted(short, key=lambda one: one.hot is None):
            resource = Resource.named(topic=topic.topic)
            if examined == MAX_EXAMINED:
                return
            if await broker.access.allows(require_principal(), STATS, resource):
                examined += 1
                allowed = await leader.allowed([topic.topic])
                room = brokers_with_room(topic, loads, allowed[topic.topic])
                found += partition_rules.of_shortage(topic, room, await self._obstacle(topic))

    async def _obstacle(self, topic: TopicUse) -> str:
        if not topic.size.partitions:
            return ""
        try:
            await self._broker.internal_topics.refuse("resize", TopicName.parse(topic.topic))
            await self._resizing.check_automatic_growth(topic.topic)
        except (InvalidArgument, ResourceInUse, TopicTerminated) as error:
            # Only the administrators of a tenant may see how much of its limit it uses.
            return TENANT_LIMIT if "(limit max_topics)" in str(error) else str(error)
        return ""


def _attempts(resize: Resize) -> Iterator[int]:
    """Yield the wanted number of partitions, and then halve the growth until it is 1."""
    change = resize.partitions - resize.size.partitions
    yield resize.partitions
    while change > 1:
        change //= 2
        yield resize.size.partitions + change
