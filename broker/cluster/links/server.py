"""Finds the owners for this broker's links, and opens the topics for those of any broker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from broker.cluster.catalog.topic_lifecycle import TopicLifecycle
from broker.cluster.links.link_pb2 import Open, Response
from broker.cluster.links.session import Handler, Respond, Session
from broker.cluster.topic_locator import TopicLocator
from broker.features.queues.coordinator import TopologySession
from broker.features.queues.queue_session import QueueSession
from broker.features.queues.records import decode_change
from broker.features.queues.routing.names import queue_topic, topology_topic
from broker.features.queues.routing.values import SUBSCRIPTION, Queue
from broker.topic.topic import Topic
from magnetar.abridge import quoted
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    NotSupported,
    ResourceExists,
    TopicNotFound,
)
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.brokers import BrokerDirectory
from metadata.levels import QUEUES

DIRECTORY_LAG_S: Final = 1.0
"""How long a broker that has just registered may be missing from another one's directory."""


@dataclass(frozen=True, slots=True)
class LinkServer:
    locator: TopicLocator
    lifecycle: TopicLifecycle
    directory: BrokerDirectory
    clock: Clock
    level: Callable[[], int]

    async def owner_of(self, name: TopicName, unreachable: str, *, create: bool) -> str:
        """Return the owner's address, or "" for this broker. It may take the topic over."""
        self.locator.membership.check_serving()
        if self.level() < QUEUES:
            raise NotSupported(
                "a broker runs a release without queues and MQTT; wait until ten minutes after"
                " all brokers were upgraded"
            )
        lookup = partial(self.locator.lookup, name, unreachable, must_exist=True, load=True)
        try:
            found = await lookup(create=True)
        except TopicNotFound:
            if not create:
                raise
            await self.lifecycle.resume_deletion(name)
            with suppress(ResourceExists):
                await self.locator.catalog.create_topic(name)
            try:
                found = await lookup(create=True)
            except TopicNotFound as error:
                raise ConnectionFailed(f"cannot create {name.full} yet: {error}") from None
        if found.partitions:
            raise (InvalidArgument if create else TopicNotFound)(
                f"{name.full} is partitioned, so it cannot be a queue or store MQTT messages; use"
                " another name"
            )
        return "" if found.here else found.owner_address

    async def keeper_of(self, queue: Queue) -> str:
        """Return the address of the broker that has a queue in memory. Raises TopicNotFound."""
        for wait_s in (0, DIRECTORY_LAG_S):
            await self.clock.sleep(wait_s)
            if queue.incarnation == self.locator.membership.me().incarnation:
                return ""
            for broker in self.directory.all():
                if broker.incarnation == queue.incarnation:
                    return str(broker.address)
        raise TopicNotFound(f"temporary queue {quoted(queue.name)} has ended with its broker")

    def accept(self, respond: Respond) -> Session:
        return Session(respond, self._open)

    def accept_own(self, respond: Respond) -> Session:
        """Accept a link of this broker. It gets the responses in a later turn, as another would."""

        def respond_soon(response: Response) -> None:
            asyncio.get_running_loop().call_soon(respond, response)

        return self.accept(respond_soon)

    async def _open(self, request: Open, session: Session) -> Handler:
        self.locator.membership.check_serving()
        if request.mqtt_topic:
            topic = await self.locator.open(TopicName.parse(request.mqtt_topic), must_exist=True)
            return await topic.open_mqtt().accept(session)
        if not request.queue:
            topic = await self.locator.open(topology_topic(request.namespace), must_exist=True)
            return TopologySession(topic.queues.open_coordinator(), session)
        queue = decode_change(request.queue).item
        assert isinstance(queue, Queue)
        if queue.incarnation not in ("", self.locator.membership.me().incarnation):
            raise TopicNotFound(f"temporary queue {quoted(queue.name)} has ended with its broker")
        is_new = request.create and bool(queue.incarnation)
        topic = await self.locator.open(
            queue_topic(request.namespace, queue), must_exist=not is_new
        )
        if request.create:
            await topic.queues.create_queue(queue)
        owned = topic.queues.open_queue(queue)
        return QueueSession(owned, session, request.producer_name, partial(self._destroy, topic))

    async def _destroy(self, topic: Topic) -> None:
        topic.refuse_if_closing()
        if topic.memory is not None:
            await topic.delete_subscription(SUBSCRIPTION)
            topic.abandon()
        elif topic.queues.may_delete_topic:
            await self.lifecycle.delete(topic.name, force=True)
        else:
            await topic.delete_subscription(SUBSCRIPTION)
