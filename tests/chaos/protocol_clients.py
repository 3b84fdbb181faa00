"""A writer and a reader for each protocol that go on through failures, logged in with tokens.

`write` returns once the message is acknowledged. If it raises one of `ERRORS`, it is called again.
"""

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from itertools import cycle, islice
from threading import Event, Thread

import confluent_kafka
import grpc
import pika
import pulsar
from pika.adapters.utils.connection_workflow import AMQPConnectorException

import magnetar
from magnetar import sync
from magnetar.errors import MagnetarError
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.pulsar.cluster import SILENT
from tests.broker.protocols.rocketmq.raw import Refused, connected
from tests.chaos.mqtt_device import Device

TOPIC = "events"
POLL_MS = 200
PROTOCOLS = ("pulsar", "kafka", "amqp", "mqtt", "rocketmq")
ALL_PORTS = dict.fromkeys(PROTOCOLS, True)
ACCESS = ["--access-control=enforce", "--token-key=env:CLUSTER_KEY", "--superuser=root"]
ERRORS = (
    MagnetarError,
    pulsar.PulsarException,
    pika.exceptions.AMQPError,
    AMQPConnectorException,  # a timeout of the handshake is no AMQPError
    grpc.RpcError,
    Refused,
    OSError,
)
PATIENCE_S = 120


class Family:
    stores_once = True
    """Whether the protocol lets the broker recognise a repeated write."""
    reads_in_order = writes = True

    def __init__(
        self,
        cluster: ProcessCluster,
        stack: ExitStack,
        writer: str,
        reader: str,
        namespace: str = "public/default",
    ) -> None:
        """`writer` and `reader` are the tokens of roles that may only produce, or only consume."""
        self.cluster, self.stack, self.writer, self.reader = cluster, stack, writer, reader
        self.namespace, self.topic = namespace, f"persistent://{namespace}/{TOPIC}"
        self.open()

    def catch_up(self) -> None:
        """Read without pauses from now on."""


class Sdk(Family):
    def open(self) -> None:
        writer, reader = (
            self.stack.enter_context(
                sync.Client(
                    self.cluster.service_url, authentication=magnetar.AuthenticationToken(x)
                )
            )
            for x in (self.writer, self.reader)
        )
        self._producer = writer.create_producer(self.topic, send_timeout_millis=0)
        self._consumer = reader.subscribe(self.topic, "sdk")

    def write(self, payload: bytes) -> None:
        self._producer.send(payload)

    def read(self) -> list[bytes]:
        for message in (found := self._consumer.receive_many(timeout_millis=POLL_MS)):
            self._consumer.acknowledge_async(message)
        return [one.data for one in found]


class Archive(Family):
    """A reader that stays so far behind that it gets offloaded messages."""

    writes = False
    LAG_S = 90

    def open(self) -> None:
        login = magnetar.AuthenticationToken(self.reader)
        client = sync.Client(self.cluster.service_url, authentication=login)
        self.stack.enter_context(client)
        self._consumer = client.subscribe(self.topic, "archive", receiver_queue_size=50)
        self._is_hurried = Event()
        self.catch_up = self._is_hurried.set

    def read(self) -> list[bytes]:
        message = self._consumer.receive(POLL_MS)
        self._is_hurried.wait(message.publish_timestamp / 1000 + self.LAG_S - time.time())
        self._consumer.acknowledge_async(message)
        return [message.data]


class Pulsar(Family):
    def open(self) -> None:
        writer, reader = (
            pulsar.Client(self.cluster.pulsar_url, pulsar.AuthenticationToken(x), logger=SILENT)
            for x in (self.writer, self.reader)
        )
        for one in (writer, reader):
            self.stack.callback(one.shutdown)
        # Only a producer with a name of its own is deduplicated.
        self._producer = writer.create_producer(self.topic, "pulsar", send_timeout_millis=0)
        self._consumer = reader.subscribe(self.topic, "pulsar")

    def write(self, payload: bytes) -> None:
        self._producer.send(payload)

    def read(self) -> list[bytes]:
        self._consumer.acknowledge(message := self._consumer.receive(POLL_MS))
        return [message.data()]


class Kafka(Family):
    def _settings(self, token: str) -> dict:
        return {
            "bootstrap.servers": self.cluster.kafka_servers,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": f"{self.namespace}/any",
            "sasl.password": f"token:{token}",
            "log_level": 0,
        }

    def open(self) -> None:
        options = {"enable.idempotence": True, "message.timeout.ms": 0, "linger.ms": 0}
        self._producer = confluent_kafka.Producer(self._settings(self.writer) | options)
        options = {"group.id": "kafka", "auto.offset.reset": "earliest"}
        consumer = confluent_kafka.Consumer(self._settings(self.reader) | options)
        self._consumer = self.stack.enter_context(closing(consumer))
        consumer.subscribe([TOPIC])
        self.log: dict[int, bytes] = {}
        """What the reader has seen, by offset."""

    def write(self, payload: bytes) -> None:
        errors = []
        self._producer.produce(TOPIC, payload, on_delivery=lambda error, _: errors.append(error))
        self._producer.flush(300)
        assert errors == [None]

    def read(self) -> list[bytes]:
        found = [one for one in self._consumer.consume(100, POLL_MS / 1000) if not one.error()]
        assert all(self.log.setdefault(one.offset(), one.value()) == one.value() for one in found)
        return [one.value() for one in found]


class Amqp(Family):
    stores_once = reads_in_order = False

    def open(self) -> None:
        self._ports, self._channels = cycle([*self.cluster.amqp_ports.values()]), {}
        self._channel(self.reader).queue_declare(TOPIC, durable=True)
        self.stack.callback(lambda: [self._close(one) for one in self._channels.values()])

    def _close(self, channel) -> None:
        with suppress(*ERRORS):
            channel.connection.close()

    def _channel(self, token: str):
        if (channel := self._channels.get(token)) is None or not channel.is_open:
            channel is None or self._close(channel)
            login = pika.PlainCredentials("any", f"token:{token}")
            parameters = pika.ConnectionParameters(
                LOOPBACK, next(self._ports), self.namespace, login
            )
            channel = pika.BlockingConnection(parameters).channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=100)
            self._channels[token] = channel
        return channel

    def write(self, payload: bytes) -> None:
        self._channel(self.writer).basic_publish("", TOPIC, payload, mandatory=True)

    def read(self) -> list[bytes]:
        channel = self._channel(self.reader)
        for method, _, body in islice(channel.consume(TOPIC, inactivity_timeout=POLL_MS / 1000), 1):
            if method is not None:
                with suppress(*ERRORS):
                    channel.basic_ack(method.delivery_tag)
                return [body]
        return []


class Mqtt(Family):
    def _device(self, client_id: str, token: str, ports: list[int]) -> Device:
        device = self.stack.enter_context(closing(Device(ports, client_id)))
        device.client.username_pw_set(f"{self.namespace}/{TOPIC}/any", f"token:{token}")
        return device

    def open(self) -> None:
        ports = [*self.cluster.mqtt_ports.values()]
        self._writing = self._device("writer", self.writer, ports)
        self._reading = self._device("reader", self.reader, ports[::-1])
        self._reading.subscribe("#", 2)

    def write(self, payload: bytes) -> None:
        self._writing.publish("devices/1", payload, qos=2)

    def read(self) -> list[bytes]:
        self._reading.poll()
        found, self._reading.messages = self._reading.messages, []
        return [one.payload for one in found]


class RocketMq(Family):
    """The real clients run only in a network namespace, so this uses the tests' own client."""

    stores_once = reads_in_order = False

    def open(self) -> None:
        loop, connections = asyncio.new_event_loop(), AsyncExitStack()
        (thread := Thread(target=loop.run_forever, daemon=True)).start()
        self._call = lambda work: asyncio.run_coroutine_threadsafe(work, loop).result()
        self.stack.callback(loop.close)
        self.stack.callback(thread.join)
        self.stack.callback(loop.call_soon_threadsafe, loop.stop)
        self.stack.callback(lambda: self._call(connections.aclose()))
        addresses = [f"{LOOPBACK}:{port}" for port in self.cluster.rocketmq_ports.values()]
        self._clients = {
            token: cycle(
                [
                    self._call(connections.enter_async_context(connected(x, token, self.namespace)))
                    for x in addresses
                ]
            )
            for token in (self.writer, self.reader)
        }
        self.read()  # creates the group

    def _run(self, token: str, work):
        """Each request goes to the next broker."""
        return self._call(work(next(self._clients[token])))

    def write(self, payload: bytes) -> None:
        self._run(self.writer, lambda raw: raw.send(TOPIC, payload))

    def read(self) -> list[bytes]:
        async def receive(raw) -> list[bytes]:
            found = await raw.receive(TOPIC, count=500, wait_ms=POLL_MS, invisible_ms=10_000)
            with suppress(*ERRORS):
                found and await raw.ack(*found)
            return [one.body for one in found]

        return self._run(self.reader, receive)


FAMILIES = (Sdk, Pulsar, Kafka, Amqp, Mqtt, RocketMq)
