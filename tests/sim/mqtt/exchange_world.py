"""The MQTT workload in a namespace that joins it to `amq.topic` (T11)."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import product

from broker.access.rules import CONSUME
from broker.api.requests import SYSTEM
from broker.cluster.links.link_pb2 import Outcome
from broker.features.queues.routing.message import Message, properties_of
from broker.features.queues.routing.table import encode_table
from broker.features.queues.routing.values import Binding, Queue
from magnetar.errors import MagnetarError
from magnetar.mqtt_filters import JOINED_EXCHANGE
from tests.sim.mqtt.broker import MqttBroker
from tests.sim.mqtt.clients import Subscriber
from tests.sim.mqtt.world import MqttWorld
from tests.sim.queues.world import until_none

NAMESPACE, QUEUE = "public/default", "all"
COMMANDS = "commands"
FULL, FULL_KEY = "full", "data.p0.1"
"""A queue that refuses most of its messages until the heal, so that the log has to keep them."""
FULL_ARGUMENTS = encode_table({"x-max-length": 10, "x-overflow": "reject-publish"})


class JoinedBroker(MqttBroker):
    """Its own clients publish commands to the exchange, and read the queues."""

    async def main(self) -> None:
        await super().main()
        for work in (self._publish(), self._consume(QUEUE), self._consume(FULL)):
            self.world.loop.spawn(self.host.run_queue, work)

    async def _publish(self) -> None:
        world, chance, requests = self.world, self.chance(), self.broker.exchanges
        while not world.enough_published():
            with suppress(MagnetarError):
                if not world.is_declared:
                    await self._declare()
                if world.is_subscribed:
                    key, number = chance.choice((COMMANDS, "unheard")), world.last_command + 1
                    world.last_command = number
                    message = Message(JOINED_EXCHANGE, key, properties_of({}), b"%d" % number)
                    await requests.publish(SYSTEM, NAMESPACE, message)
                    if key == COMMANDS:
                        world.commands.append(number)
            await asyncio.sleep(chance.uniform(0.0, 0.3))

    async def _declare(self) -> None:
        requests, full = self.broker.exchanges, Queue(FULL, arguments=FULL_ARGUMENTS)
        for queue, key in [(Queue(QUEUE), "#"), (full, FULL_KEY)]:
            await requests.declare_queue(SYSTEM, NAMESPACE, queue)
            await requests.bind(SYSTEM, NAMESPACE, Binding(JOINED_EXCHANGE, queue.name, key))
        self.world.is_declared = True

    async def _consume(self, queue: str) -> None:
        while queue == FULL and not self.world.healed:
            await asyncio.sleep(0.5)
        while True:
            with suppress(MagnetarError):
                link = await self.broker.exchanges.link(SYSTEM, CONSUME, NAMESPACE, queue)
                while (got := (await link.receiver.get())[0]) is not None:
                    message, held = got
                    self.world.queued(queue, message, (held.entry[:2], held.index))
                    held.settle(Outcome.ACKNOWLEDGE)
            await asyncio.sleep(0.5)


class MqttExchangeWorld(MqttWorld):
    broker_type = JoinedBroker

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        super().__init__(seed, keep_trace)
        self.config.workload = "mqtt_exchange"
        self.policies = replace(self.policies, mqtt_joins_amq_topic=True)
        self.is_declared, self.last_command = False, 0
        self.commands: list[int] = []
        """The confirmed ones."""
        self._places: dict[tuple[str, str, int], object] = {}
        self.subscribers.append(device := Subscriber(self, "c0", COMMANDS, COMMANDS, qos=1))
        self.clients.append(device)

    @property
    def is_subscribed(self) -> bool:
        return self.is_declared and super().is_subscribed

    def queued(self, queue: str, message: Message, place: object) -> None:
        key, number = message.routing_key, int(message.body or -1)  # a removal is empty
        if self._places.setdefault((queue, key, number), place) != place and key == COMMANDS:
            self.mqtt.violations.append(f"T11 command {number} has come back to the exchange")

    def _missing(self) -> Iterator[str]:
        for topic, numbers in self.mqtt.acknowledged.items():
            key = topic.replace("/", ".")
            for queue, number in product((QUEUE, FULL) if key == FULL_KEY else (QUEUE,), numbers):
                if (queue, key, number) not in self._places:
                    yield f"T11 {number} of {topic} has not reached the queue {queue}"
        for number in self.commands:
            if not self.mqtt.has_received(COMMANDS, COMMANDS, number):
                yield f"T11 command {number} has not reached its device"

    async def drain(self) -> None:
        await super().drain()
        await until_none(self._missing)
