"""Clients of MQTT, AMQP and the schema registry, for the console to show."""

import asyncio
import json

import pika
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from paho.mqtt import client as paho

from tests.broker.protocols.amqp.threaded import pika_channel
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import token_of
from tests.support.waiting import eventually

SECRET = f"token:{token_of('root')}"


class Device:
    """An MQTT client with a persistent session, which acknowledges only if asked to."""

    def __init__(self, world: World, namespace: str, name: str, acknowledges: bool = True) -> None:
        self.client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, name, clean_session=False, manual_ack=not acknowledges
        )
        self.events: list[object] = []
        for event in ("connect", "subscribe", "publish", "message"):
            setattr(self.client, f"on_{event}", lambda *given: self.events.append(given))
        self.client.username_pw_set(f"{namespace}/mqtt/root", SECRET)
        address = world.nodes[0].mqtt_address
        self.client.connect_async(address.host, address.port)

    async def __aenter__(self) -> Device:
        await self.confirmed(self.client.loop_start)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.client.disconnect()
        await asyncio.to_thread(self.client.loop_stop)
        self.client._reset_sockets()

    async def confirmed(self, request, *arguments) -> None:
        before = len(self.events)
        request(*arguments)

        async def is_confirmed() -> bool:
            return len(self.events) > before

        await eventually(is_confirmed, True)


def on_channel(world: World, namespace: str, work) -> None:
    address = world.nodes[1].amqp_address
    credentials = pika.PlainCredentials("root", SECRET)
    parameters = pika.ConnectionParameters(address.host, address.port, namespace, credentials)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        work(channel)
        channel.basic_qos()  # waits for the acknowledgements before it


def channel_of(world: World, namespace: str):
    role = namespace.partition("/")[0]
    return pika_channel(world.nodes[1].amqp_address, namespace, role, token_of(role))


def registry_of(world: World, topic: str) -> SchemaRegistryClient:
    return SchemaRegistryClient(
        {
            "url": f"http://{world.nodes[1].admin_address}/registry/{namespace_of(topic)}",
            "bearer.auth.credentials.source": "STATIC_TOKEN",
            "bearer.auth.token": token_of(tenant_of(topic)),
            "bearer.auth.logical.cluster": "ignored",
            "bearer.auth.identity.pool.id": "ignored",
        }
    )


def register(world: World, topic: str, subject: str, *definitions: dict) -> None:
    with registry_of(world, topic) as registry:
        for one in definitions:
            registry.register_schema(subject, Schema(json.dumps(one)))
