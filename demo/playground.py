"""A local cluster with live sample traffic, for trying the console. It runs until Ctrl-C.

python -m demo.playground
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from demo.cluster import ProcessCluster
from demo.ports import LOOPBACK
from demo.processes import ProcessFailed
from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition, Message
from magnetar.dead_letter import REDRIVEN_COUNT
from magnetar.errors import MagnetarError

BOOKIES: Final = 4
"""`ORDERS` is striped over three, and needs a spare to go on when a visitor kills one."""
ORDERS: Final = "shop/sales/orders"
PAYMENTS: Final = "shop/sales/payments"
REMINDERS: Final = "shop/mail/reminders"
REGIONS: Final = ("eu", "us", "apac")
PRODUCTS: Final = ("telescope", "tripod", "star atlas", "eyepiece", "red torch")
DECLINED: Final = ("the card was declined", "the payment provider timed out")

Handler = Callable[[Message], Awaitable[str]]
"""Processes a message, and returns why it failed, or "" if it succeeded."""


async def prepare(client: Client) -> None:
    await client.admin.clusters.rename("playground")
    await client.admin.tenants.create("shop")
    for namespace in ("shop/sales", "shop/mail"):
        await client.admin.namespaces.create(namespace, {"retention_minutes": 30})
    await client.admin.topics.create(ORDERS, partitions=3)
    await client.admin.topics.create(PAYMENTS)
    await client.admin.topics.create(REMINDERS)
    await client.admin.policies.set({"ensemble_size": 3, "write_quorum": 2}, topic=ORDERS)


async def sell(client: Client, chance: random.Random) -> None:
    """Publish orders at a rate that rises and falls, with their payments and reminders."""
    orders = await client.create_producer(ORDERS, "checkout")
    payments = await client.create_producer(PAYMENTS, "checkout")
    reminders = await client.create_producer(REMINDERS, "checkout")
    for number in count(1):
        customer, total = f"customer-{chance.randrange(200)}", chance.randrange(500, 90_000) / 100
        order = {"id": number, "product": chance.choice(PRODUCTS), "total": total}
        with suppress(MagnetarError):  # a visitor may have deleted or blocked a topic
            properties = {"region": chance.choice(REGIONS)}
            await orders.send(json.dumps({"order": order}).encode(), properties, customer)
            if number % 3 == 0:
                await payments.send(json.dumps({"order": order}).encode(), None, customer)
            if number % 20 == 0:
                text = f"How do you like your {order['product']}?".encode()
                await reminders.send(text, None, customer, deliver_after=chance.uniform(30, 1_800))
        await asyncio.sleep(0.02 + abs(number % 1_200 - 600) / 10_000)


async def work(client: Client, topic: str, subscription: str, handle: Handler) -> None:
    consumer = await client.subscribe(
        topic,
        subscription,
        consumer_type=ConsumerType.Shared,
        consumer_name=f"{subscription}-1",
        initial_position=InitialPosition.Earliest,
        receiver_queue_size=10,
        negative_ack_redelivery_delay_ms=1_000,
        dead_letter_policy=DeadLetterPolicy(2),
    )
    with suppress(MagnetarError):  # a visitor may have deleted the subscription
        async for message in consumer:
            if reason := await handle(message):
                consumer.negative_acknowledge(message, reason=reason)
            else:
                consumer.acknowledge(message)


async def succeed(_: Message) -> str:
    return ""


async def dawdle(_: Message) -> str:
    await asyncio.sleep(0.15)
    return ""


async def charge(message: Message) -> str:
    """Fail for every 25th payment, except after a redrive."""
    number = message.sequence_id + 1
    return "" if number % 25 or REDRIVEN_COUNT in message.properties else DECLINED[number % 2]


async def play(url: str, on_ready: Callable[[], None]) -> None:
    client = Client(url)
    try:
        await prepare(client)
        on_ready()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(sell(client, random.Random()))
            tasks.create_task(work(client, ORDERS, "shipping", succeed))
            tasks.create_task(work(client, ORDERS, "analytics", dawdle))
            tasks.create_task(work(client, PAYMENTS, "billing", charge))
            tasks.create_task(work(client, REMINDERS, "mailer", succeed))
    finally:
        with suppress(MagnetarError):  # a visitor may have blocked a producer
            await client.close()


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory(prefix="magnetar-playground-") as folder,
        ProcessCluster(
            Path(folder),
            bookies=BOOKIES,
            pulsar=True,
            kafka=True,
            amqp=True,
            mqtt=True,
            rocketmq=True,
        ) as cluster,
    ):
        bookie, broker = cluster.bookie_names[-1], cluster.broker_names[0]
        text = f"""
The console is at http://{LOOPBACK}:{cluster.admin_ports[broker]}/console

In another terminal, try:

    export MAGNETAR_SERVICE_URL={cluster.service_url}
    .venv/bin/magnetar doctor
    .venv/bin/magnetar search {ORDERS} --where "body.order.id = 42"
    kill -9 {cluster.children[bookie].pid}    # {bookie}

Pulsar's clients connect to {cluster.pulsar_url}
Kafka's clients connect to {cluster.kafka_servers}
RabbitMQ's clients connect to {cluster.amqp_url()}
MQTT clients connect to mqtt://{LOOPBACK}:{cluster.mqtt_ports[broker]}
RocketMQ's clients connect to {LOOPBACK}:{cluster.rocketmq_ports[broker]}

Ctrl-C stops the cluster and deletes its data."""
        asyncio.run(play(cluster.service_url, lambda: print(text, flush=True)))


if __name__ == "__main__":
    try:
        main()
    except ProcessFailed as error:
        sys.exit(f"the playground did not start: {error}")
