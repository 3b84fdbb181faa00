"""One client with its side of a session. It records what the server sends."""

import asyncio
import json
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from broker.protocols.mqtt.fields import PacketReader, varint_at
from magnetar.runtime.network import Address
from tests.differential.mosquitto import packets
from tests.differential.mosquitto.packets import PUBACK, PUBCOMP, PUBREC, PUBREL, V5

WAIT_S = 60
LONG_S = 3_600
"""An expiry or a delay that does not end during a run."""


def delay_of(will: dict[str, Any] | None) -> int:
    return (will or {}).get("properties", {}).get("will_delay", 0)


class Closed(Exception):
    """The connection has ended before the response."""


@dataclass
class Held:
    """A message that the client has not acknowledged completely."""

    topic: str
    payload: str
    awaited: int
    """The type of the packet that the server waits for."""
    is_retained: bool


class Connection(asyncio.Protocol):
    """Hands each packet to its client, and acknowledges as that client does."""

    def __init__(self, peer: Peer, version: int) -> None:
        self.peer, self.version = peer, version
        self.ended = asyncio.Event()
        self.is_leaving = False
        self._received = bytearray()
        self._responses: dict[tuple[int, int], asyncio.Future[Any]] = {}
        self._aliases: dict[int, str] = {}

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set()
        if not self.is_leaving:
            self.peer.record("closed", True)
        for one in self._responses.values():
            if not one.done():
                one.set_result(None)

    def send(self, data: bytes) -> None:
        if not (self.is_leaving or self.transport.is_closing()):
            self.transport.write(data)

    async def request(self, data: bytes, kind: int, packet_id: int = 0) -> Any:
        """Send a packet, and return the response of this type. Raises Closed."""
        if not self.ended.is_set():
            future = self._responses[kind, packet_id] = asyncio.Future()
            self.send(data)
            if (response := await asyncio.wait_for(future, WAIT_S)) is not None:
                return response
        raise Closed

    async def leave(self, data: bytes = b"") -> None:
        """Send last bytes and the end of the stream, and wait until the server has seen them."""
        self.send(data)
        self.is_leaving = True
        with suppress(OSError):
            self.transport.write_eof()
        await asyncio.wait_for(self.ended.wait(), WAIT_S)

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while (found := varint_at(received, 1)) and len(received) >= sum(found):
            first_byte, body = received[0], bytes(received[found[1] : sum(found)])
            del received[: sum(found)]
            self._handle(first_byte >> 4, first_byte & 15, PacketReader(body))

    def _properties(self, data: PacketReader) -> dict[str, Any]:
        found = packets.read_properties(data) if data and self.version == V5 else {}
        found.pop("reason_string", None)
        return found

    def _handle(self, kind: int, flags: int, data: PacketReader) -> None:
        if kind == packets.PUBLISH:
            return self._handle_publish(flags, data)
        if kind == packets.DISCONNECT:
            return self.peer.record("reason", hex(data.number(1) if data else 0))
        packet_id = 0 if kind in (packets.CONNACK, packets.PINGRESP) else data.number(2)
        response: Any
        if kind == packets.CONNACK:
            is_present, reason = bool(data.number(1)), data.number(1)
            response = {"present": is_present, "properties": self._properties(data)}
            if reason:
                response = {"error": hex(reason)}
        elif kind in (packets.SUBACK, packets.UNSUBACK):
            self._properties(data)
            response = [*data.rest()]
        else:
            response = data.number(1) if data else 0
        if kind == PUBREL:
            self.peer.released(packet_id, response)
        elif (future := self._responses.pop((kind, packet_id), None)) and not future.done():
            future.set_result(response)
        else:
            self.peer.record("unexpected", f"type {kind}: {response}")

    def _handle_publish(self, flags: int, data: PacketReader) -> None:
        topic, qos = data.text(), flags >> 1 & 3
        packet_id, properties = data.number(2) if qos else 0, self._properties(data)
        if alias := properties.pop("topic_alias", 0):
            if alias > self.peer.properties.get("topic_alias_maximum", 0):
                self.peer.record("unexpected", f"alias {alias}")
            topic = self._aliases[alias] = topic or self._aliases.get(alias, "unknown alias")
        if LONG_S / 2 < properties.get("message_expiry", 0) <= LONG_S:
            is_less = self.peer.sees_age and properties["message_expiry"] < LONG_S
            properties["message_expiry"] = "less" if is_less else "long"
        if self is self.peer.connection and not self.is_leaving:
            self.peer.received(packet_id, topic, data.rest().decode(), flags, properties)
        else:
            self.peer.record("to the old connection", data.rest().decode())
            if qos and self.is_leaving:
                self.peer.notes.add("own will is in flight")


class Peer:
    """A client id. It acknowledges at once, unless it `holds` its messages for a later step."""

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.events: dict[str, list[Any]] = defaultdict(list)
        self.event_count = self._last_packet_id = 0
        self.holds = self.sees_age = False
        self.properties: dict[str, Any] = {}
        """Those of the last CONNECT."""
        self.will: dict[str, Any] | None = None
        self.expiry_s = 0
        self.held: dict[int, Held] = {}
        self.filters: dict[str, int] = {}
        """The options of each subscription."""
        self.notes: set[str] = set()
        """The circumstances that last as long as the session."""
        self.notes_if_full: set[str] = set()
        """Those that apply if the client is full at the end of this step."""
        self._arrived: set[tuple[str, str]] = set()
        self._arrived_earlier: set[tuple[str, str]] = set()

    @property
    def is_online(self) -> bool:
        return self.connection is not None and not self.connection.ended.is_set()

    @property
    def online(self) -> Connection:
        """The connection. Raises Closed."""
        if self.connection is None or not self.is_online:
            raise Closed
        return self.connection

    @property
    def is_full(self) -> bool:
        """Whether the Receive Maximum stops further messages."""
        return self.is_online and len(self.held) >= self.properties.get("receive_maximum", 0xFFFF)

    async def open(self, address: Address, version: int) -> Connection:
        """Open a further connection. The server has to end the old one."""
        _, connection = await asyncio.get_running_loop().create_connection(
            lambda: Connection(self, version), address.host, address.port
        )
        self.connection = connection
        return connection

    def forget_session(self) -> None:
        self.held, self.filters, self.notes = {}, {}, set()

    def end_step(self) -> None:
        self.events.clear()
        self.notes_if_full.clear()
        self._arrived_earlier |= self._arrived

    def note_if_full(self, note: str) -> None:
        (self.notes if self.is_full else self.notes_if_full).add(note)

    def next_packet_id(self) -> int:
        self._last_packet_id = self._last_packet_id % 0xFFFF + 1
        return self._last_packet_id

    async def synchronize(self) -> None:
        """Wait until the server has handled all that was sent, or has ended the connection."""
        with suppress(Closed):
            connection, packet_id = self.online, self.next_packet_id()
            data = packets.unsubscribe(connection.version, packet_id, ["nothing"])
            await connection.request(data, packets.UNSUBACK, packet_id)

    def record(self, kind: str, value: Any) -> None:
        self.events[kind].append(value)
        self.event_count += 1

    def received(
        self, packet_id: int, topic: str, payload: str, flags: int, properties: dict[str, Any]
    ) -> None:
        qos, shown = (
            flags >> 1 & 3,
            payload if len(payload) < 30 else f"{payload[:4]}*{len(payload)}",
        )
        words = [topic, shown or "empty", f"qos={qos}", *["retain"] * (flags & 1)]
        known = self.held.get(packet_id)
        words += ["dup"] * (flags >> 3) + (["same id"] if known and known.payload == shown else [])
        words += [json.dumps(properties, sort_keys=True).replace('"', "")] if properties else []
        self.record("messages", " ".join(words))
        self._arrived.add((topic, payload))
        is_copy = (topic, payload) in self._arrived_earlier and not {"dup", "retain"} & {*words}
        if is_copy and payload and any(note.startswith("overlap") for note in self.notes):
            self.notes.add("copy of a message of an earlier step")
        if qos:
            self.held[packet_id] = Held(topic, shown, (PUBACK, PUBREC)[qos - 1], bool(flags & 1))
            if not self.holds:
                self.acknowledge(packet_id)

    def released(self, packet_id: int, reason: int) -> None:
        known = self.held.get(packet_id)
        self.record("released", known.payload if known else f"unknown, reason {reason:#x}")
        if known is None:
            self.held[packet_id] = Held("", "", PUBCOMP, False)
        if known is None or not self.holds:
            self.acknowledge(packet_id)

    def acknowledge(self, packet_id: int, reason: int = 0) -> None:
        """Send the next packet of a message's exchange."""
        assert self.connection is not None
        held = self.held[packet_id]
        self.connection.send(packets.acknowledgement(held.awaited, packet_id, reason))
        if held.awaited == PUBREC and not reason:
            held.awaited = PUBCOMP
        else:
            del self.held[packet_id]
