"""Long-lived consumers that use pika and paho-mqtt, and reconnect as applications do."""

import asyncio

import pika
from paho.mqtt import client as paho
from pika.adapters.asyncio_connection import AsyncioConnection

from magnetar.runtime.network import Address
from tests.lifecycle.sites import ROOT_TOKEN
from tests.lifecycle.verdict import require_eventually

PASSWORD = f"token:{ROOT_TOKEN}"


class QueueWorker:
    """A consumer of one queue, which holds its prefetched messages until a step takes them."""

    def __init__(self, address: Address, namespace: str, queue: str, prefetch: int) -> None:
        self._parameters = pika.ConnectionParameters(
            address.host, address.port, namespace, pika.PlainCredentials("root", PASSWORD)
        )
        self._queue = queue
        self._prefetch = prefetch
        self._connection: AsyncioConnection | None = None
        self._channel = None
        self._held: list[tuple[int, int]] = []
        """The delivery tags and numbers of the current channel."""

    @property
    def is_consuming(self) -> bool:
        channel = self._channel
        return channel is not None and channel.is_open and bool(channel.consumer_tags)

    async def connect(self) -> None:
        """Connect, unless it is consuming already."""

        async def is_consuming() -> bool:
            if self._channel is not None and not self.is_consuming:
                await self.close()
            if self._connection is None or self._connection.is_closed:
                self._channel, self._held = None, []
                self._connection = AsyncioConnection(
                    self._parameters,
                    lambda connection: connection.channel(on_open_callback=self._consume),
                    lambda *_: None,
                    lambda *_: None,
                    asyncio.get_running_loop(),
                )
            return self.is_consuming

        await require_eventually(is_consuming, f"pika consumes {self._queue}")

    def _consume(self, channel) -> None:
        def delivered(_channel, method, _properties, body: bytes) -> None:
            self._held.append((method.delivery_tag, int(body)))

        def started(_frame) -> None:
            self._channel = channel

        channel.add_on_close_callback(lambda *_: started(None))
        channel.basic_qos(prefetch_count=self._prefetch)
        channel.basic_consume(self._queue, delivered, callback=started)

    async def process(self) -> list[int]:
        """Acknowledge the messages that have arrived, and return their numbers."""
        await self.connect()
        held, self._held = self._held, []
        for tag, _ in held:
            self._channel.basic_ack(tag)
        return [number for _, number in held]

    async def close(self) -> None:
        if (connection := self._connection) is not None:
            if not (connection.is_closing or connection.is_closed):
                connection.close()
            await require_eventually(lambda: connection.is_closed, "pika has closed its connection")


class Display:
    """An MQTT client with a persistent session, which gets the messages of all devices."""

    def __init__(self, version: int, namespace: str) -> None:
        self.got: set[bytes] = set()
        self._is_version_5 = version == 5
        self._is_subscribed = False
        self._client = paho.Client(
            paho.CallbackAPIVersion.VERSION2,
            "display",
            clean_session=None if self._is_version_5 else False,
            protocol=paho.MQTTv5 if self._is_version_5 else paho.MQTTv311,
        )
        self._client.username_pw_set(f"{namespace}/root", PASSWORD)
        self._client.reconnect_delay_set(0.05, 0.2)
        self._client.on_connect = self._connected
        self._client.on_subscribe = self._subscribed
        self._client.on_message = lambda _client, _data, message: self.got.add(message.payload)

    async def open(self, address: Address) -> None:
        options = {}
        if self._is_version_5:
            properties = paho.Properties(paho.PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 86_400
            options = {"clean_start": False, "properties": properties}
        self._client.connect_async(address.host, address.port, **options)
        self._client.loop_start()
        await require_eventually(lambda: self._is_subscribed, "paho has subscribed")

    def _connected(self, client: paho.Client, *_) -> None:
        if not self._is_subscribed:  # later, the session must have the subscription
            client.subscribe("+/in", qos=1)

    def _subscribed(self, *_) -> None:
        self._is_subscribed = True

    async def close(self) -> None:
        self._client.disconnect()
        await asyncio.to_thread(self._client.loop_stop)
