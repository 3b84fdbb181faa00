"""What the channels of one connection share."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from broker.access.rules import Resource
from broker.api.connection import Socket, TenantUse
from broker.features.queues.exchanges.appender import Publisher
from broker.features.queues.routing.message import Message
from broker.features.queues.routing.names import queue_topic
from broker.features.queues.routing.table import Table
from broker.features.queues.routing.values import MQTT_SESSIONS, Queue
from broker.protocols.amqp.methods import Method, content_frames, delivery_frames, method_frame
from broker.protocols.credentials import ConnectionCredentials
from broker.protocols.tcp_port import UnsentBytes, WriteBuffer, certificate_of, register
from broker.service.broker import Broker
from magnetar.concurrency.waiters import Waiters
from metadata.brokers import AMQP

SPARE_NAMES: Final = 100
MIN_FRAME_BYTES: Final = 4_096
MAX_FRAME_BYTES: Final = 131_072


class AmqpClient:
    """The state that a connection's channels share, and the writing end of its socket."""

    def __init__(
        self,
        broker: Broker,
        transport: asyncio.Transport,
        socket: Socket,
    ) -> None:
        self.broker = broker
        self.requests = broker.exchanges
        self.limits = broker.settings.amqp
        self.fail = socket.end
        """Closes the connection with an error."""
        self.connection = register(broker, AMQP, transport, socket)
        self.address = self.connection.address
        self.traffic = TenantUse()
        self.credentials = ConnectionCredentials(broker, self.connection, certificate_of(transport))
        self.principal = self.credentials.principal
        self.connection_id = f"{broker.random.getrandbits(96):x}"
        self.publisher = Publisher(self.connection_id, self._note_queue)
        self.user = self.namespace = ""
        self.client_properties: Table = {}
        self.max_frame_bytes = MIN_FRAME_BYTES
        self.max_channels = self.heartbeat_s = self.max_message_bytes = 0
        self.expects_reasons = False
        """Whether `connection.close` may be sent. Before that, only the socket is closed."""
        self.failed_channels: set[int] = set()
        """The channels that the broker has closed, and that the client has not opened again."""
        self.exclusive_queues: dict[str, None] = {}
        self.pending_bytes = 0
        """The size of the messages that are being stored."""
        self.buffered_bytes = 0
        """The size of the messages that are incomplete or in open transactions."""
        self.waits_until_stored: dict[int, Callable[[], Awaitable[None]]] = {}
        """For each open channel, a function that waits for its publishes."""
        self.changed = Waiters()
        """Woken when a message is stored, and when the socket has data or room."""
        self.is_write_paused = False
        self.unsent = UnsentBytes(broker, transport)
        self._transport = transport
        self._outgoing = WriteBuffer(self._send)

    def supports(self, capability: str) -> bool:
        """Return whether the client has announced this capability in its handshake."""
        found = self.client_properties.get("capabilities")
        return isinstance(found, dict) and found.get(capability) is True

    def use(self, operation: str, resource: Resource) -> None:
        """Note an authorized PRODUCE or CONSUME in the register. Raises TooManyConnections."""
        self.traffic = self.broker.connections.use(self.principal, operation, resource)

    def _note_queue(self, queue: Queue) -> None:
        """List the connection among the publishers of a queue that an exchange has routed to."""
        if queue is not MQTT_SESSIONS and not queue.holds_delayed:
            self.traffic.add_topic(queue_topic(self.namespace, queue).full, publishes=True)

    def hold(self, queue: str) -> None:
        """Delete this queue at the end, if it is exclusive to this connection."""
        held = self.exclusive_queues
        topology = self.requests.router.follower(self.namespace).current
        if topology is not None and len(held) > 2 * len(topology.queues) + SPARE_NAMES:
            self.exclusive_queues = {name: None for name in held if name in topology.queues}
        self.exclusive_queues[queue] = None

    def write(self, *parts: bytes) -> None:
        """Send frames at the end of this turn of the event loop."""
        for part in parts:
            self._outgoing.write(part)

    def flush(self) -> None:
        """Send the written frames now."""
        self._outgoing.flush()

    def _send(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)
            self.unsent.count(self.connection.tenant)

    def send(self, channel: int, method: Method, *values: Any) -> None:
        """Write a method frame. `values` are the method's fields, in their order.

        A request that was in progress when its channel failed gets no response.
        """
        if channel not in self.failed_channels or method is Method.CHANNEL_CLOSE_OK:
            self.write(method_frame(channel, method, *values))

    def send_message(self, channel: int, message: Message, method: Method, *values: Any) -> None:
        """Write a method frame, followed by the message's header and body frames."""
        self.traffic.count_out(1, len(message.body))
        parts = content_frames(channel, message, self.max_frame_bytes)
        self._outgoing.write(b"".join([method_frame(channel, method, *values), *parts]))

    def send_deliveries(
        self,
        channel: int,
        consumer_tag: str,
        first_tag: int,
        messages: list[Message],
        redelivered: list[bool],
    ) -> None:
        """Write `basic.deliver` and the content of each message."""
        self.traffic.count_out(len(messages), sum([len(one.body) for one in messages]))
        self._outgoing.write(
            delivery_frames(
                channel, consumer_tag, first_tag, messages, redelivered, self.max_frame_bytes
            )
        )
