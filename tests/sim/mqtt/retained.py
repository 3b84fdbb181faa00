"""A client that changes many retained messages, and one that reads them slowly (T8)."""

import asyncio

from broker.features.mqtt.events import Event
from tests.broker.protocols.mqtt.raw import Raw
from tests.sim.mqtt.clients import PACKET_IDS, Device, Outgoing, Publisher

STATES = [f"state/{number:02}" for number in range(30)]
LAST = "state/last"
"""It is retained once, and sorts after the others, so a read ends with it."""
READ_TIMEOUT_S = 30.0
REMOVED = 5
"""A message whose number is a multiple of this has no payload."""


class Sensor(Publisher):
    """Publishes with QoS 2, and numbers the messages of all its topics together."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.retained_sent: dict[str, int] = {}
        self.retained_stored: dict[str, int] = {}
        self._number = 0

    def _publish_some(self, raw: Raw) -> None:
        if self.world.enough_published() and self._number:
            return
        for packet_id in [one for one in PACKET_IDS if one not in self.in_flight][:3]:
            self._number += 1
            topic = self.random.choice(STATES) if self._number > 1 else LAST
            retain = topic not in self.retained_sent or self.random.random() < 0.4
            self.in_flight[packet_id] = Outgoing(topic, self._number, 2, retain)
            if retain:
                self.retained_sent[topic] = self._number
            self._send(raw, packet_id)

    def _send(self, raw: Raw, packet_id: int, duplicate: bool = False) -> None:
        one = self.in_flight[packet_id]
        if one.is_released or one.number % REMOVED:
            super()._send(raw, packet_id, duplicate)
        else:
            options = {"retain": one.retain, "packet_id": packet_id, "duplicate": duplicate}
            raw.start_publishing(one.topic, b"", 2, **options)

    def _handle(self, raw: Raw, response: tuple[int, int], reasons: list[int]) -> None:
        kind, packet_id = response
        one = self.in_flight[packet_id]
        if kind == Event.PUBCOMP:
            del self.in_flight[packet_id]
            return
        if reasons != [0]:
            self.history.violations.append(f"{one} was refused with {reasons[0]:#x}")
        if one.retain:
            self.retained_stored[one.topic] = max(
                one.number, self.retained_stored.get(one.topic, 0)
            )
        one.is_released = True
        self._send(raw, packet_id)


class Dashboard(Device):
    """Reads all states with a clean session, whose connection outlives the topic's owners."""

    read_s = 0.0
    """When the last complete read began."""

    async def visit(self, broker: str) -> None:
        sensor, began_s = self.world.sensor, self.world.loop.time()
        if LAST not in (wanted := dict(sensor.retained_stored)):
            return
        async with self.connected(broker, "", receive_maximum=1) as raw:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await raw.subscribe(self.random.choice(("+/+", "state/#")), qos=2)
                found = await self._read(raw)
        for topic, number in wanted.items():
            expected = number if number % REMOVED else None
            if sensor.retained_sent[topic] == number and found.get(topic) != expected:
                self._fail(f"found {found.get(topic)} retained for {topic}, not {expected}")
        self.read_s = began_s
        await self.pause(0.5)

    async def _read(self, raw: Raw) -> dict[str, int]:
        retained, last = dict[str, int](), dict[str, int]()
        while LAST not in retained:
            one = await raw.peek()
            if one.payload:
                if (number := int(one.payload)) <= last.get(one.topic, 0):
                    self._fail(f"got {number} of {one.topic} after {last[one.topic]}")
                last[one.topic] = number
                if one.retain:
                    retained[one.topic] = number
            await self.pause(0.03)
            await raw.acknowledge(one)
        return retained

    def _fail(self, text: str) -> None:
        self.history.violations.append(f"T8 {self.name} {text}")
