"""The playground's programs that use the clients of MQTT, Kafka and RabbitMQ.

Each blocks until `stopping` is set. All work in `public/default`, which a client gets without a
login.
"""

import json
import math
import random
from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import count, cycle
from threading import Event
from typing import Any, Final

import pika
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from paho.mqtt import client as mqtt
from paho.mqtt.enums import CallbackAPIVersion

from server.local.ports import LOOPBACK

READINGS: Final = "mqtt"
DEVICES: Final = {
    f"{site}-sensor-{number}": f"warehouse/{site}/sensor-{number}"
    for site in ("berlin", "lisbon")
    for number in (1, 2, 3)
}
"""The prefix of each device's MQTT topics, by client id."""
OFFLINE_DEVICE: Final = "night-guard-tablet"
GROUP: Final = "climate-monitor"
EXCHANGE: Final = "fulfilment"
WORKED_QUEUE: Final = "packing"
NEGLECTED_QUEUE: Final = "invoices"
SHIPMENTS: Final = "shipments"
PARCEL_FIELDS: Final = (
    {"name": "order", "type": "long"},
    {"name": "weight_g", "type": "int"},
    {"name": "carrier", "type": "string", "default": "post"},
)
"""The schema's second version adds the last field."""
FAILURES: Final = (OSError, KafkaException, SchemaRegistryError, pika.exceptions.AMQPError)
"""What these programs raise when a visitor closes their connection or deletes what they use."""
POLL_S: Final = 0.3
_QUIET: Final = {"log_level": 0}


def run_devices(ports: Sequence[int], stopping: Event) -> None:
    """Publish readings and retained states, and leave one persistent session offline."""
    _leave_session(ports[0], stopping)
    with ExitStack() as stack:
        devices = {}
        for (name, prefix), port in zip(DEVICES.items(), cycle(ports)):
            device = devices[prefix] = mqtt.Client(
                CallbackAPIVersion.VERSION2, name, userdata=prefix, protocol=mqtt.MQTTv5
            )
            device.on_connect = _announce
            device.will_set(f"{prefix}/state", "offline", qos=1, retain=True)
            device.max_queued_messages_set(100)
            device.connect(LOOPBACK, port)
            device.loop_start()
            stack.callback(device.loop_stop)
            stack.callback(device.disconnect)
        for number, (prefix, device) in enumerate(cycle(devices.items())):
            celsius = round(18 + 3 * math.sin(number / 200) + random.random(), 1)
            device.publish(f"{prefix}/temperature", json.dumps({"celsius": celsius}), qos=1)
            if stopping.wait(POLL_S):
                return


def _announce(device: mqtt.Client, prefix: str, *_: object) -> None:
    device.subscribe(f"{prefix}/commands", qos=1)
    device.publish(f"{prefix}/state", "online", qos=1, retain=True)


def _leave_session(port: int, stopping: Event) -> None:
    tablet = mqtt.Client(CallbackAPIVersion.VERSION2, OFFLINE_DEVICE, clean_session=False)
    tablet.on_connect = lambda *_: tablet.subscribe("warehouse/+/+/state", qos=1)
    tablet.on_subscribe = lambda *_: tablet.disconnect()
    tablet.connect(LOOPBACK, port)
    while tablet.loop(POLL_S) == mqtt.MQTT_ERR_SUCCESS and not stopping.is_set():
        pass


def monitor_climate(servers: str, stopping: Event) -> None:
    """Read the devices' messages as a member of a Kafka group."""
    settings: dict[str, Any] = {
        "bootstrap.servers": servers,
        "client.id": f"{GROUP}-1",
        "group.id": GROUP,
        "auto.offset.reset": "earliest",
    }
    with closing(Consumer(settings | _QUIET)) as consumer:
        consumer.subscribe([READINGS])
        while not stopping.is_set():
            consumer.poll(POLL_S)


def _connect(url: str, name: str) -> Any:
    parameters = pika.URLParameters(url)
    parameters.client_properties = {"connection_name": name}
    return pika.BlockingConnection(parameters)


def request_fulfilment(url: str, stopping: Event) -> None:
    """Publish to an exchange with two queues. Nobody consumes `NEGLECTED_QUEUE`."""
    with _connect(url, "order-desk") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(EXCHANGE, "topic", durable=True)
        for queue, key in ((WORKED_QUEUE, "order.*"), (NEGLECTED_QUEUE, "order.business")):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, EXCHANGE, key)
        properties = pika.BasicProperties("application/json", delivery_mode=2)
        for number in count():
            key = "order.private" if number % 4 else "order.business"
            channel.basic_publish(EXCHANGE, key, json.dumps({"order": number}), properties)
            if stopping.wait(0.5):
                return


def pack(url: str, name: str, stopping: Event) -> None:
    """Take the tasks of `WORKED_QUEUE`, one at a time."""
    with _connect(url, name) as connection:
        channel = connection.channel()
        channel.queue_declare(WORKED_QUEUE, durable=True)
        channel.basic_qos(prefetch_count=1)
        for method, _, _ in channel.consume(WORKED_QUEUE, inactivity_timeout=POLL_S):
            if method is not None:
                stopping.wait(random.uniform(0.3, 1))
                channel.basic_ack(method.delivery_tag)
            if stopping.is_set():
                return


def ship(servers: str, registry_url: str, stopping: Event) -> None:
    """Produce Avro records with Confluent's serializer, in two versions of their schema."""
    context = SerializationContext(SHIPMENTS, MessageField.VALUE)
    settings: dict[str, Any] = {"bootstrap.servers": servers, "client.id": "loading-dock"}
    producer = Producer(settings | _QUIET)
    with SchemaRegistryClient({"url": registry_url}) as registry:
        versions = [
            AvroSerializer(registry, json.dumps({"type": "record", "name": "Parcel", "fields": x}))
            for x in (PARCEL_FIELDS[:-1], PARCEL_FIELDS)
        ]
        for number, serialize in enumerate(cycle(versions)):
            parcel = {
                "order": number,
                "weight_g": random.randrange(200, 9_000),
                "carrier": random.choice(("post", "courier")),
            }
            producer.produce(SHIPMENTS, serialize(parcel, context), f"order-{number}")
            producer.poll(0)
            if stopping.wait(1):
                break
    producer.purge()
    producer.flush(POLL_S)
