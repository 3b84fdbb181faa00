"""The MQTT workload in a namespace that joins it to `amq.topic` (T11)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from broker.access.rules import CONSUME
from broker.api.requests import SYSTEM
from broker.cluster.links.link_pb2 import Outcome
from broker.features.queues.routing.message import Message, properties_of
from broker.features.queues.routing.values import Binding, Queue
from magnetar.errors import MagnetarError
from magnetar.mqtt_filters import JOINED_EXCHANGE
from tests.sim.mqtt.broker import MqttBroker
from tests.sim.mqtt.clients import Subscriber
from tests.sim.mqtt.world import MqttWorld
from tests.sim.queues.world import until_none

NAMESPACE, QUEUE = "public/default", "all"
COMMANDS = "commands"


class JoinedBroker(MqttBroker):
    """Its own clients publish commands to the exchange, and read a queue that gets everything."""

    async def main(self) -> None:
        await super().main()
        for work in (self._publish(), self._consume()):
            self.world.loop.spawn(self.host.run_queue, work)

    async def _publish(self) -> None:
        world, chance, requests = self.world, self.chance(), self.broker.exchanges
        while not world.enough_published():
            with suppress(MagnetarError):
                if not world.is_declared:
                    await requests.declare_queue(SYSTEM, NAMESPACE, Queue(QUEUE))
                    await requests.bind(SYSTEM, NAMESPACE, Binding(JOINED_EXCHANGE, QUEUE, "#"))
                    world.is_declared = True
                if world.is_subscribed:
                    key, number = chance.choice((COMMANDS, "unheard")), world.last_command + 1
                    world.last_command = number
                    message = Message(JOINED_EXCHANGE, key, properties_of({}), b"%d" % number)
                    await requests.publish(SYSTEM, NAMESPACE, message)
                    if key == COMMANDS:
                        world.commands.append(number)
            await asyncio.sleep(chance.uniform(0.0, 0.3))

    async def _consume(self) -> None:
        while True:
            with suppress(MagnetarError):
                link = await self.broker.exchanges.link(SYSTEM, CONSUME, NAMESPACE, QUEUE)
                while (got := (await link.receiver.get())[0]) is not None:
                    message, held = got
                    self.world.queued(message, (held.entry[:2], held.index))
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
        self._places: dict[tuple[str, int], object] = {}
        self.subscribers.append(device := Subscriber(self, "c0", COMMANDS, COMMANDS, qos=1))
        self.clients.append(device)

    @property
    def is_subscribed(self) -> bool:
        return self.is_declared and super().is_subscribed

    def queued(self, message: Message, place: object) -> None:
        key, number = message.routing_key, int(message.body)
        if self._places.setdefault((key, number), place) != place and key == COMMANDS:
            self.mqtt.violations.append(f"T11 command {number} has come back to the exchange")

    def _missing(self) -> Iterator[str]:
        for topic, numbers in self.mqtt.acknowledged.items():
            for number in numbers:
                if (topic.replace("/", "."), number) not in self._places:
                    yield f"T11 {number} of {topic} has not reached the queue"
        for number in self.commands:
            if not self.mqtt.has_received(COMMANDS, COMMANDS, number):
                yield f"T11 command {number} has not reached its device"

    async def drain(self) -> None:
        await super().drain()
        await until_none(self._missing)
