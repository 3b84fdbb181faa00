"""MQTT and AMQP clients for the console to show."""

from __future__ import annotations

import asyncio

import pika
from paho.mqtt import client as paho

from tests.broker.protocols.amqp.threaded import pika_channel
from tests.broker.protocols.http.console.world import World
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
