"""Floods one port: `python -m bench.overload.publishers PROTOCOL PORT OUTCOMES TOPIC...`.

Each topic has its own client. The process publishes one small message to each, prints "ready", and
from SIGUSR1 on keeps `WINDOW` large ones unconfirmed. It appends a line for each outcome to the
file OUTCOMES, so that it can be killed at any time.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any, Final, TextIO

import uvloop

from bench.limited.load import AT_ONCE, NUMBER_BYTES, numbered
from magnetar import Client
from magnetar.concurrency.together import for_each
from server.local.ports import LOOPBACK

MESSAGE_BYTES: Final = 500_000
WINDOW: Final = 10
PADDING: Final = os.urandom((MESSAGE_BYTES - NUMBER_BYTES) // 2).hex().encode()
RETRY_S: Final = 5.0
POLL_S: Final = 0.2
READY: Final = "publishers ready"
FAILED: Final = "failed"

Send = Callable[[bytes], Awaitable[object]]
"""Returns once the message is confirmed, or raises the client's error."""


def _settle(outcome: asyncio.Future[None], error: object) -> None:
    """Complete the future from any thread."""
    loop = outcome.get_loop()
    if error is None:
        loop.call_soon_threadsafe(outcome.set_result, None)
    else:
        loop.call_soon_threadsafe(outcome.set_exception, OSError(str(error)))


async def _sdk(port: int, topic: str) -> Send:
    producer = await Client(f"magnetar://{LOOPBACK}:{port}").create_producer(topic)
    return producer.send


async def _http(port: int, topic: str) -> Send:
    import aiohttp

    session = aiohttp.ClientSession(headers={"Content-Type": "application/json"})
    url = f"http://{LOOPBACK}:{port}/messaging/v1/persistent/public/default/{topic}/publish"

    async def send(payload: bytes) -> None:
        async with session.post(url, data=b'{"messages":[{"payload":"%b"}]}' % payload) as response:
            text = await response.text()
            if not response.ok:
                raise OSError(f"{response.status} {text}")

    return send


async def _pulsar(port: int, topic: str) -> Send:
    import pulsar

    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    client = pulsar.Client(f"pulsar://{LOOPBACK}:{port}", logger=logger)
    producer = await asyncio.to_thread(client.create_producer, topic)

    async def send(payload: bytes) -> None:
        outcome = asyncio.Future[None]()
        producer.send_async(
            payload,
            lambda result, _id: _settle(outcome, None if result == pulsar.Result.Ok else result),
        )
        await outcome

    return send


async def _kafka(port: int, topic: str) -> Send:
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": f"{LOOPBACK}:{port}", "acks": "all"})

    def poll() -> None:
        asyncio.get_running_loop().call_later(POLL_S, poll)
        producer.poll(0)

    async def send(payload: bytes) -> None:
        outcome = asyncio.Future[None]()
        producer.produce(topic, payload, on_delivery=lambda error, _: _settle(outcome, error))
        await outcome

    poll()
    return send


async def _amqp(port: int, topic: str) -> Send:
    from bench.peers.clients.rabbitmq import RabbitProducers, connect, open_channel

    outcomes: dict[int, asyncio.Future[None]] = {}
    slots = count()
    connecting = asyncio.Lock()
    producers: RabbitProducers | None = None

    def closed(_channel: object, reason: Exception) -> None:
        nonlocal producers
        producers = None
        while outcomes:
            _settle(outcomes.popitem()[1], reason)

    def confirmed(slot: int, error: object) -> None:
        _settle(outcomes.pop(slot), error)

    async def send(payload: bytes) -> None:
        nonlocal producers
        async with connecting:
            if producers is None:
                channel = await open_channel(await connect(f"amqp://{LOOPBACK}:{port}"))
                opened = RabbitProducers(topic, confirmed)
                await opened.add(channel)
                channel.add_on_close_callback(closed)
                producers = opened
        slot = next(slots)
        producers.send(slot, payload, None)
        outcomes[slot] = asyncio.Future()
        await outcomes[slot]

    return send


async def _mqtt(port: int, topic: str) -> Send:
    from paho.mqtt import client as paho
    from paho.mqtt.enums import CallbackAPIVersion

    outcomes: dict[int, asyncio.Future[None]] = {}

    def confirmed(_client: object, _data: object, packet_id: int, code: Any, _more: object) -> None:
        _settle(outcomes.pop(packet_id), code if code.is_failure else None)

    async def send(payload: bytes) -> None:
        packet_id = client.publish("key", payload, qos=1).mid
        outcomes[packet_id] = asyncio.Future()
        await outcomes[packet_id]

    client: Any = paho.Client(CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.on_publish = partial(asyncio.get_running_loop().call_soon_threadsafe, confirmed)
    client.username_pw_set(f"public/default/{topic}/bench")
    client.connect(LOOPBACK, port)
    client.loop_start()
    return send


async def _rocketmq(port: int, topic: str) -> Send:
    import grpc

    from tests.broker.protocols.rocketmq.raw import Raw

    own_socket = [("grpc.use_local_subchannel_pool", 1)]
    return partial(Raw(grpc.aio.insecure_channel(f"{LOOPBACK}:{port}", own_socket)).send, topic)


CLIENTS: Final = {
    "sdk": _sdk,
    "http": _http,
    "pulsar": _pulsar,
    "kafka": _kafka,
    "amqp": _amqp,
    "mqtt": _mqtt,
    "rocketmq": _rocketmq,
}


async def _run(protocol: str, port: int, outcomes: TextIO, topics: list[str]) -> None:
    numbers = count(time.time_ns())
    senders: dict[str, Send] = {}

    async def publish(topic: str, padding: bytes) -> None:
        number = next(numbers)
        await senders[topic](numbered(number, padding))
        outcomes.write(f"{topic} {number}\n")

    async def connect(topic: str) -> None:
        senders[topic] = await CLIENTS[protocol](port, topic)
        await publish(topic, b"")

    async def flood(topic: str) -> None:
        while True:
            try:
                await publish(topic, PADDING)
            except Exception as error:  # each client has its own errors
                outcomes.write(f"{topic} {FAILED}\n")
                print(time.strftime("%H:%M:%S"), repr(error)[:300], flush=True)
                await asyncio.sleep(RETRY_S)

    started = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, started.set)
    await for_each(connect, topics, AT_ONCE)
    print(READY, flush=True)
    await started.wait()
    await asyncio.gather(*map(flood, topics * WINDOW))


if __name__ == "__main__":
    with open(sys.argv[3], "a", buffering=1) as file:
        uvloop.run(_run(sys.argv[1], int(sys.argv[2]), file, sys.argv[4:]))
