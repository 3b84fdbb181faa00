"""A small MQTT client that leaves every acknowledgement to the test."""

import asyncio
from collections import deque
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple

from broker.features.mqtt.events import Event
from broker.protocols.mqtt.fields import (
    PacketReader,
    PropertyId,
    binary,
    encode_properties,
    varint_at,
)
from magnetar.varint import varint
from tests.broker.protocols.mqtt.specification import Referee

WAIT_S = 60
_BYTE_PROPERTIES = (0x24, 0x25, 0x28, 0x29, 0x2A)


class Closed(ConnectionError):
    """The server has refused or closed the connection."""

    def __init__(self, reason: int | None = None, text: str = "") -> None:
        super().__init__(f"closed with {reason and hex(reason)}: {text}")
        self.reason = reason


class Message(NamedTuple):
    topic: str
    payload: bytes
    qos: int
    retain: bool
    is_duplicate: bool
    packet_id: int
    properties: dict


class Will(NamedTuple):
    topic: str
    payload: bytes
    delay_s: int = 0
    retain: bool = False
    qos: int = 1


def packet(first_byte: int, body: bytes) -> bytes:
    return bytes([first_byte]) + varint(len(body)) + body


def read_properties(data: PacketReader) -> dict:
    """Return them by lower-case name. User properties and subscription ids are lists."""
    own, found = PacketReader(data.take(data.varint())), {}
    while own:
        if (number := own.number(1)) == PropertyId.USER:
            found.setdefault("user", []).extend((own.text(), own.text()))
        elif number == PropertyId.SUBSCRIPTION_ID:
            found.setdefault("subscription_id", []).append(own.varint())
        elif number in (*_BYTE_PROPERTIES, 0x13):  # only other servers send these
            own.take(2 if number == 0x13 else 1)
        else:
            found[PropertyId(number).name.lower()] = own._value_of(PropertyId(number))
    return found


class Raw:
    """Keyword arguments that a method does not name are properties, such as `session_expiry`."""

    def __init__(self, reader: asyncio.StreamReader, writer, version: int = 5) -> None:
        self.reader, self.writer, self.version = reader, writer, version
        self.messages: deque[Message] = deque()
        self.responses: dict[tuple[int, int], list[int]] = {}
        """The reason codes that have arrived, by packet type and packet id."""
        self.session_present, self.properties = False, {}
        self._received = bytearray()
        self._last_packet_id = 0
        self.referee = Referee(version)

    def _properties(self, values: dict) -> bytes:
        data = encode_properties({PropertyId[name.upper()]: one for name, one in values.items()})
        return varint(len(data)) + data if self.version == 5 else b""

    def next_packet_id(self) -> int:
        self._last_packet_id = self._last_packet_id % 0xFFFF + 1
        return self._last_packet_id

    async def read(self) -> None:
        """Read one packet into `messages` or `responses`. Raises Closed."""
        received = self._received
        while not (found := varint_at(received, 1)) or len(received) < sum(found):
            with suppress(ConnectionError):
                if data := await self.reader.read(1 << 16):
                    received += data
                    continue
            raise Closed
        first_byte, data = received[0], PacketReader(bytes(received[found[1] : sum(found)]))
        del received[: sum(found)]
        kind, is_v5 = first_byte >> 4, self.version == 5
        check = partial(self.referee.check, first_byte, sum(found))
        if kind == Event.PUBLISH:
            topic, qos = data.text(), first_byte >> 1 & 3
            packet_id = data.number(2) if qos else 0
            properties = read_properties(data) if is_v5 else {}
            check([], properties)
            flags = bool(first_byte & 1), bool(first_byte & 8)
            self.messages.append(Message(topic, data.rest(), qos, *flags, packet_id, properties))
        elif kind in (Event.CONNACK, Event.DISCONNECT):
            self.session_present = kind == Event.CONNACK and bool(data.number(1))
            reason = data.number(1) if data else 0
            if kind == Event.CONNACK and not data:  # it has not read the client's version
                self.referee.version = min(self.version, 4)
            self.properties = read_properties(data) if data else {}
            check([reason], self.properties)
            if reason or kind == Event.DISCONNECT:
                raise Closed(reason, self.properties.get("reason_string", ""))
            self.responses[kind, 0] = []
        else:
            packet_id = data.number(2) if data else 0
            if kind in (Event.SUBACK, Event.UNSUBACK):
                properties = read_properties(data) if is_v5 else {}
                reasons = self.responses[kind, packet_id] = [*data.rest()]
            else:
                reasons = [data.number(1)] if data else []
                properties = read_properties(data) if data else {}
                self.responses[kind, packet_id] = reasons or [0]
            check(reasons, properties)

    async def until(self, condition) -> None:
        async with asyncio.timeout(WAIT_S):
            while not condition():
                await self.read()

    async def response(self, kind: int, packet_id: int = 0) -> list[int]:
        await self.until(lambda: (kind, packet_id) in self.responses)
        return self.responses.pop((kind, packet_id))

    async def closed(self) -> int | None:
        """Wait for the end of the connection, and return the server's reason."""
        try:
            await self.until(lambda: False)
        except Closed as error:
            return error.reason

    def connect_packet(
        self,
        client_id,
        *,
        clean=True,
        user="",
        password="",
        will=None,
        keep_alive_s=0,
        is_bridge=False,
        **more,
    ) -> bytes:
        self.referee.asked = more
        flags, tail = clean << 1 | bool(user) << 7 | bool(password) << 6, binary(client_id.encode())
        if will is not None:
            flags |= 4 | will.qos << 3 | will.retain << 5
            tail += self._properties({"will_delay": will.delay_s})
            tail += binary(will.topic.encode()) + binary(will.payload)
        tail += b"".join(binary(one.encode()) for one in (user, password) if one)
        level = self.version | is_bridge << 7
        head = binary(b"MQIsdp" if self.version == 3 else b"MQTT") + bytes([level, flags])
        return packet(0x10, head + keep_alive_s.to_bytes(2) + self._properties(more) + tail)

    async def connect(self, client_id: str, **options) -> None:
        self.writer.write(self.connect_packet(client_id, **options))
        await self.response(Event.CONNACK)

    def send(self, kind: int, packet_id: int) -> None:
        self.writer.write(packet(kind << 4 | 2 * (kind == Event.PUBREL), packet_id.to_bytes(2)))

    def start_publishing(
        self, topic, payload, qos=1, *, retain=False, packet_id=0, duplicate=False, **more
    ) -> int:
        packet_id = qos and (packet_id or self.next_packet_id())
        head = binary(topic.encode()) + (packet_id.to_bytes(2) if qos else b"")
        first_byte = 0x30 | duplicate << 3 | qos << 1 | retain
        self.writer.write(packet(first_byte, head + self._properties(more) + payload))
        return packet_id

    async def publish(self, topic: str, *payloads: bytes, qos=1, **options) -> int:
        """Publish messages together, and return the highest reason code of a failure, or 0."""
        ids, worst = [self.start_publishing(topic, one, qos, **options) for one in payloads], 0
        for packet_id in ids if qos else ():
            [reason] = await self.response(Event.PUBACK if qos == 1 else Event.PUBREC, packet_id)
            worst = max(worst, reason if reason >= 0x80 else 0)
            if qos == 2 and reason < 0x80:
                self.send(Event.PUBREL, packet_id)
                await self.response(Event.PUBCOMP, packet_id)
        return worst

    async def subscribe(self, *filters: str, qos=1, options=0, **more) -> list[int]:
        body = b"".join(binary(one.encode()) + bytes([qos | options]) for one in filters)
        head = (packet_id := self.next_packet_id()).to_bytes(2) + self._properties(more)
        self.writer.write(packet(0x82, head + body))
        return await self.response(Event.SUBACK, packet_id)

    async def unsubscribe(self, *filters: str) -> list[int]:
        head = (packet_id := self.next_packet_id()).to_bytes(2) + self._properties({})
        self.writer.write(packet(0xA2, head + b"".join(binary(one.encode()) for one in filters)))
        return await self.response(Event.UNSUBACK, packet_id)

    async def peek(self) -> Message:
        """Return the next message without acknowledging it."""
        await self.until(lambda: self.messages)
        return self.messages.popleft()

    async def acknowledge(self, message: Message) -> None:
        if message.qos:
            self.send(Event.PUBACK if message.qos == 1 else Event.PUBREC, message.packet_id)
        if message.qos == 2:
            await self.response(Event.PUBREL, message.packet_id)
            self.send(Event.PUBCOMP, message.packet_id)

    async def receive(self, count: int = 1) -> list[Message]:
        found = []
        for _ in range(count):
            found.append(await self.peek())
            await self.acknowledge(found[-1])
        return found

    async def payloads(self, count: int = 1) -> list[bytes]:
        return [one.payload for one in await self.receive(count)]

    async def ping(self) -> None:
        self.start_ping()
        await self.response(Event.PINGRESP)

    def start_ping(self) -> None:
        self.referee.pings += 1
        self.writer.write(packet(Event.PINGREQ << 4, b""))

    async def sync(self) -> None:
        """Wait until the server has handled, and stored, all that was sent."""
        await self.unsubscribe("nothing")

    async def disconnect(self, reason: int = 0, **more) -> None:
        await self.sync()
        body = bytes([reason]) + self._properties(more) if self.version == 5 else b""
        self.writer.write(packet(0xE0, body))
        await self.closed()

    def drop(self) -> None:
        self.writer.transport.abort()


@asynccontextmanager
async def connected(address, client_id: str | None = "", *, version=5, tls=None, **options):
    """With a `client_id` of None, no CONNECT is sent."""
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=tls)
    try:
        raw = Raw(reader, writer, version)
        if client_id is not None:
            await raw.connect(client_id, **options)
        yield raw
    finally:
        writer.transport.abort()


PERSISTENT = {"clean": False, "session_expiry": 3_600}
