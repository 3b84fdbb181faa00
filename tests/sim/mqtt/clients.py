"""MQTT clients that follow the specification, and lose their connections at any moment."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from broker.features.mqtt.events import Event
from broker.features.mqtt.reasons import ReasonCode
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Address
from tests.broker.protocols.mqtt.raw import PERSISTENT, Closed, Raw, Will, packet
from tests.sim.mqtt.broker import MQTT_PORT
from tests.sim.mqtt.history import EXACT, RECONNECT_TIMEOUT_S, WILLS, Fate
from tests.sim.network import SimNetwork
from tests.sim.processes import Process
from tests.sim.pulsar.broker import Transport

TIMEOUT_S = 3.0
PACKET_IDS = range(1, 7)
"""Few, so that each is soon used again."""
_LOST = (Closed, ConnectionFailed, TimeoutError)


class Socket(Transport):
    @property
    def connection(self) -> object:
        return self._link.link

    @property
    def was_closed_by_peer(self) -> bool:
        """False if the link broke instead, so that what was sent last may be lost."""
        return self._link.link.second.out.closing


class Device(Process):
    """Its session's state outlives its connections."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.history = world.mqtt
        self.random = self.chance()
        self.has_session = False

    async def main(self) -> None:
        while True:
            with suppress(*_LOST):
                await self.visit(self.random.choice(self.world.brokers).name)
            await self.pause(0.1)

    async def visit(self, broker: str) -> None:
        raise NotImplementedError

    async def pause(self, max_s: float) -> None:
        await asyncio.sleep(self.random.uniform(0.0, max_s))

    @asynccontextmanager
    async def connected(self, broker: str, client_id: str, **options) -> AsyncIterator[Raw]:
        reader = asyncio.StreamReader()
        link = await SimNetwork(self.world.fabric, self.host).connect(
            Address(broker, MQTT_PORT), reader.feed_data, reader.feed_eof, 0.5
        )
        raw = Raw(reader, Socket(link), self.random.choice((4, 5, 5)))
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await raw.connect(client_id, **options)
            yield raw
        finally:
            link.close()

    def resumed(self, raw: Raw) -> None:
        if self.has_session and not raw.session_present:
            self.history.violations.append(f"T3 {self.name} has lost its session")
        self.has_session = True

    def stay_s(self) -> float:
        return 30.0 if self.world.healed else self.random.choice((0.05, 0.5, 2.0, 5.0))


@dataclass
class Outgoing:
    topic: str
    number: int
    qos: int
    retain: bool
    is_released: bool = False


class Publisher(Device):
    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.in_flight: dict[int, Outgoing] = {}
        self._sent: Counter[str] = Counter()

    async def visit(self, broker: str) -> None:
        async with self.connected(broker, self.name, **PERSISTENT) as raw:
            self.resumed(raw)
            for packet_id in self.in_flight:
                self._send(raw, packet_id, duplicate=True)
            now_s = self.world.loop.time
            leaves_s = now_s() + self.stay_s()
            while True:
                self._publish_some(raw)
                if now_s() > leaves_s:
                    return
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.random.uniform(0.0, 0.2)):
                        while True:
                            await raw.read()
                            self._handle(raw, *raw.responses.popitem())

    def _publish_some(self, raw: Raw) -> None:
        if not self.world.is_subscribed or self.world.enough_published():
            return
        if self.random.random() < 0.5:
            topic = f"data/{self.name}/0"
            raw.start_publishing(topic, b"%d" % self._sent[topic], 0)
            self._sent[topic] += 1
        free = [one for one in PACKET_IDS if one not in self.in_flight]
        for packet_id in free[: self.random.randint(1, 4)]:
            qos, retain = self.random.choice((1, 2, 2)), self.random.random() < 0.2
            topic = f"data/{self.name}/{qos}"
            self.in_flight[packet_id] = Outgoing(topic, self._sent[topic], qos, retain)
            self._sent[topic] += 1
            self._send(raw, packet_id)

    def _send(self, raw: Raw, packet_id: int, duplicate: bool = False) -> None:
        one = self.in_flight[packet_id]
        if one.is_released:
            raw.send(Event.PUBREL, packet_id)
        else:
            options = {"retain": one.retain, "packet_id": packet_id, "duplicate": duplicate}
            raw.start_publishing(one.topic, b"%d" % one.number, one.qos, **options)

    def _handle(self, raw: Raw, response: tuple[int, int], reasons: list[int]) -> None:
        kind, packet_id = response
        one = self.in_flight[packet_id]
        if kind != Event.PUBCOMP:
            if reasons != [0]:
                self.history.violations.append(f"{one} was refused with {reasons[0]:#x}")
            self.history.acknowledged[one.topic].append(one.number)
            if one.retain:
                self.history.retained[one.topic] = one.number
        if kind == Event.PUBREC:
            one.is_released = True
            self._send(raw, packet_id)
        else:
            del self.in_flight[packet_id]


class Subscriber(Device):
    """`receiver` is its name in the history, which the members of a group share."""

    def __init__(
        self, world, name: str, receiver: str, *filters: str, qos: int = 2, is_clean: bool = False
    ) -> None:
        super().__init__(world, name)
        self.is_subscribed = False
        self._receiver, self._filters, self._qos, self._is_clean = receiver, filters, qos, is_clean
        self._unreleased: set[int] = set()

    async def visit(self, broker: str) -> None:
        if self.is_subscribed and not self.world.healed:
            await self.pause(self.random.choice((0.0, 0.0, 3.0)))
        options = {} if self._is_clean else PERSISTENT
        stalls = self._receiver == EXACT and self.world.group_stalls and not self.world.healed
        window = 1 if stalls else self.random.choice((1, 5, 100))
        async with self.connected(broker, self.name, receive_maximum=window, **options) as raw:
            if not self._is_clean:
                self.resumed(raw)
            async with asyncio.timeout(self.stay_s()):
                if self._is_clean or not self.is_subscribed:
                    await raw.subscribe(*self._filters, qos=self._qos)
                    self.is_subscribed = True
                while True:
                    if stalls:
                        raw.responses.clear()
                    self._handle(raw)
                    await raw.read()
                    if self._is_clean:  # so that it often has messages when the owner fails
                        await self.pause(0.1)

    def _handle(self, raw: Raw) -> None:
        while raw.messages:
            one = raw.messages.popleft()
            if one.qos < 2 or one.packet_id not in self._unreleased:
                self.history.delivered(self._receiver, one.topic, int(one.payload))
            if one.qos == 2:
                self._unreleased.add(one.packet_id)
            if one.qos:
                raw.send(Event.PUBACK if one.qos == 1 else Event.PUBREC, one.packet_id)
        while raw.responses:
            (_, packet_id), _ = raw.responses.popitem()
            self._unreleased.discard(packet_id)
            raw.send(Event.PUBCOMP, packet_id)


class Deserter(Subscriber):
    """A member of a shared subscription that acknowledges nothing, and is gone after the heal."""

    async def visit(self, broker: str) -> None:
        if self.is_subscribed and self.world.healed:
            await asyncio.sleep(5.0)
            return
        async with self.connected(broker, self.name, receive_maximum=3, **PERSISTENT) as raw:
            async with asyncio.timeout(TIMEOUT_S):
                await raw.subscribe(*self._filters, qos=self._qos)
            self.is_subscribed = True
            await self.pause(0.5)
        await self.pause(2.0)


class Visitor(Device):
    """Checks that no retained message is missing, or older than the last acknowledged one."""

    visited_s = 0.0

    async def visit(self, broker: str) -> None:
        await self.pause(1.0)
        began_s, wanted = self.world.loop.time(), dict(self.history.retained)
        is_final = self.world.target_reached()
        async with self.connected(broker, "") as raw, asyncio.timeout(TIMEOUT_S):
            await raw.subscribe("data/#", qos=0)
            while wanted:
                one = await raw.peek()
                if (last := wanted.pop(one.topic, None)) is None or not one.retain:
                    continue
                if (found := int(one.payload)) < last or (is_final and found != last):
                    self.history.violations.append(f"T1 {one.topic} retains {found}, not {last}")
        self.visited_s = began_s


class Mortal(Device):
    """Connects with a will. Then it says goodbye, vanishes, or is taken over."""

    _client_id, _last_will = "", 0

    async def visit(self, broker: str) -> None:
        if self.world.healed or not self.world.is_subscribed:
            await asyncio.sleep(0.5)
            return
        async with self.connected(broker, "") as witness, self._with_will(broker) as (raw, number):
            await self.pause(0.2)
            if (ending := self.random.random()) < 0.3:
                self.history.wills[number] = Fate.UNKNOWN
                raw.writer.write(packet(Event.DISCONNECT << 4, b""))
                async with asyncio.timeout(TIMEOUT_S):
                    await raw.closed()
                    await witness.sync()  # it follows the goodbye on the same link
                if raw.writer.was_closed_by_peer:
                    self.history.wills[number] = Fate.DISCARDED
            elif ending < 0.6:
                async with self._with_will(self.random.choice(self.world.brokers).name):
                    await self.pause(0.1)

    @asynccontextmanager
    async def _with_will(self, broker: str) -> AsyncIterator[tuple[Raw, int]]:
        """An id is not used again after a delayed will, or a CONNECT that may still arrive."""
        wills = self.history.wills
        number, delay_s = len(wills), self.random.choice((0, 0, 0, 1))
        wills.append(Fate.UNKNOWN)
        if self._client_id:
            wills[self._last_will] = Fate.UNKNOWN  # it may count as having returned
        client_id, self._client_id = self._client_id or f"{self.name}-{number}", ""
        will = Will(WILLS, b"%d" % number, delay_s, qos=2)
        options = self.random.choice(({}, PERSISTENT))
        async with self.connected(broker, client_id, will=will, **options) as raw:
            wills[number], self._last_will = Fate.PUBLISHED, number
            self._client_id = "" if delay_s or self.random.random() < 0.3 else client_id
            yield raw, number


class Resident(Device):
    """Has a clean session with a will, and stays until its broker ends the connection.

    It checks what each connection gets: no gap, no repeat with QoS 2, and no packet id in use.
    """

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self._last_will: int | None = None
        self._left_s = 0.0
        self._last: dict[str, int] = {}
        self._sent_before: dict[str, int] | None = None
        """While it is subscribed, how many messages each topic had at the SUBACK."""

    def missing(self) -> Iterator[str]:
        if (before := self._sent_before) is None:
            return
        for topic, numbers in self.history.acknowledged.items():
            last = max(numbers, default=-1)
            if topic in before and last >= before[topic] and last > self._last.get(topic, -1):
                yield f"T6 {last} of {topic} has not reached {self.name}"

    async def visit(self, broker: str) -> None:
        history, now_s = self.history, self.world.loop.time
        process = next(one for one in self.world.brokers if one.name == broker)
        number, life = len(history.wills), process.life
        history.wills.append(Fate.UNKNOWN)
        options = {"will": Will(WILLS, b"%d" % number, qos=2), "receive_maximum": 5}
        async with self.connected(broker, self.name, **options) as raw:
            if self._last_will is not None and now_s() - self._left_s > RECONNECT_TIMEOUT_S / 2:
                history.wills[self._last_will] = Fate.UNKNOWN
            history.wills[number], self._last_will = Fate.RETURNED, number
            history.will_sockets[number] = raw.writer.connection
            try:
                await self._read_all(raw)
            except Closed as error:
                is_same = process.life == life and not process.wants_to_stop
                if error.reason == ReasonCode.SERVER_SHUTTING_DOWN and is_same:
                    history.violations.append(f"T6 {broker} has disconnected {self.name}: {error}")
                raise
            finally:
                self._left_s, self._sent_before = now_s(), None

    async def _read_all(self, raw: Raw) -> None:
        last = self._last = {}
        in_use: set[int] = set()
        await raw.subscribe("data/#", qos=2)
        self._sent_before = {
            (topic := f"data/{one.name}/{qos}"): one._sent[topic]
            for one in self.world.publishers
            for qos in (1, 2)
        }
        while True:
            while raw.messages:
                one = raw.messages.popleft()
                if one.packet_id in in_use:
                    self.history.violations.append(f"T6 {self.name} got {one} while in flight")
                if not one.retain:
                    self._check_order(one.topic, int(one.payload), last)
                if one.qos == 2:
                    in_use.add(one.packet_id)
                if one.qos:
                    await self.pause(self.random.choice((0.0, 0.0, 0.05)))
                    raw.send(Event.PUBACK if one.qos == 1 else Event.PUBREC, one.packet_id)
            while raw.responses:
                (kind, packet_id), _ = raw.responses.popitem()
                if kind == Event.PUBREL:
                    in_use.discard(packet_id)
                    raw.send(Event.PUBCOMP, packet_id)
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await raw.read()
            except TimeoutError:  # its broker may have lost its power
                raw.start_ping()

    def _check_order(self, topic: str, number: int, last: dict[str, int]) -> None:
        before, qos = last.get(topic, number - 1), int(topic[-1])
        is_gap = qos == 2 and number > before + 1
        if is_gap or (qos != 1 and number <= before):
            self.history.violations.append(f"T6 {self.name} got {number} of {topic} after {before}")
        last[topic] = max(before, number)
