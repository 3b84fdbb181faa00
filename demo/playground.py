"""A local cluster with live sample traffic, for trying the console. It runs until Ctrl-C.

Two things are wrong on purpose: a queue has no consumer, and some payments become dead letters.

    python -m demo.playground
"""

import argparse
import asyncio
import json
import random
import signal
import sys
import tempfile
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from threading import Event
from typing import Final

from demo import playground_clients as others
from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition, Message
from magnetar.dead_letter import REDRIVEN_COUNT
from magnetar.errors import MagnetarError
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import ProcessFailed

BOOKIES: Final = 4
"""`ORDERS` is striped over three, and needs a spare to go on when a visitor kills one."""
ORDERS: Final = "shop/sales/orders"
PAYMENTS: Final = "shop/sales/payments"
REMINDERS: Final = "shop/mail/reminders"
REGIONS: Final = ("eu", "us", "apac")
PRODUCTS: Final = ("telescope", "tripod", "star atlas", "eyepiece", "red torch")
DECLINED: Final = ("the card was declined", "the payment provider timed out")
RESTART_DELAY_S: Final = 2

Program = Callable[[Event], None]
"""Blocks until the event is set."""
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
    await client.admin.policies.set({"retention_minutes": 30}, namespace="public/default")
    await client.admin.topics.create(others.READINGS)
    await client.admin.topics.create(others.SHIPMENTS, partitions=2)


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


async def charge(message: Message) -> str:
    """Fail for the first and every 25th payment, except after a redrive."""
    number = message.sequence_id
    return "" if number % 25 or REDRIVEN_COUNT in message.properties else DECLINED[number % 2]


def programs_for(cluster: ProcessCluster) -> list[Program]:
    """Return the programs that use other systems' clients."""
    registry = f"{http_url(cluster)}/registry/public/default"
    return [
        partial(others.run_devices, list(cluster.mqtt_ports.values())),
        partial(others.monitor_climate, cluster.kafka_servers),
        partial(others.ship, cluster.kafka_servers, registry),
        partial(others.request_fulfilment, cluster.amqp_url()),
        *(
            partial(others.pack, cluster.amqp_url(broker), f"packer-{number}")
            for number, broker in enumerate(cluster.broker_names, 1)
        ),
    ]


def keep_running(program: Program, stopping: Event) -> None:
    """Run a program, and start it again after a visitor has disturbed it."""
    while not stopping.is_set():
        with suppress(*others.FAILURES):
            program(stopping)
        stopping.wait(RESTART_DELAY_S)


async def run_in_threads(programs: list[Program]) -> None:
    stopping, loop = Event(), asyncio.get_running_loop()
    with ThreadPoolExecutor(len(programs)) as threads:
        try:
            await asyncio.gather(
                *(loop.run_in_executor(threads, keep_running, one, stopping) for one in programs)
            )
        finally:
            stopping.set()


async def play(cluster: ProcessCluster) -> None:
    client = Client(cluster.service_url)
    try:
        await prepare(client)
        print(guide_to(cluster), flush=True)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(run_in_threads(programs_for(cluster)))
            tasks.create_task(sell(client, random.Random()))
            tasks.create_task(work(client, ORDERS, "analytics", succeed))
            tasks.create_task(work(client, PAYMENTS, "billing", charge))
            tasks.create_task(work(client, REMINDERS, "mailer", succeed))
            tasks.create_task(work(client, others.SHIPMENTS, "tracking", succeed))
    finally:
        with suppress(MagnetarError):  # a visitor may have blocked a producer
            await client.close()


def http_url(cluster: ProcessCluster) -> str:
    return f"http://{LOOPBACK}:{cluster.admin_ports[cluster.broker_names[0]]}"


def guide_to(cluster: ProcessCluster) -> str:
    """Return the text that says where to look."""
    bookie, broker = cluster.bookie_names[-1], cluster.broker_names[0]
    return f"""
The console is at {http_url(cluster)}/console

    Overview         two things are wrong, and doctor names them
    Devices          sensors publish over MQTT, and {others.OFFLINE_DEVICE} is offline
    Consumer groups  Kafka's group {others.GROUP} reads the sensors' messages
    Queues           RabbitMQ's workers take {others.WORKED_QUEUE}, behind an exchange
    Schemas          {others.SHIPMENTS} has Avro records in two versions
    Connect          a program to copy for each family of clients

In another terminal, try:

    export MAGNETAR_SERVICE_URL={cluster.service_url}
    .venv/bin/magnetar doctor
    .venv/bin/magnetar search {others.READINGS} --key warehouse/berlin/sensor-1/state
    .venv/bin/magnetar search {ORDERS} --where "body.order.id = 42"
    kill -9 {cluster.children[bookie].pid}    # {bookie}

Pulsar's clients connect to {cluster.pulsar_url}
Kafka's clients connect to {cluster.kafka_servers}
RabbitMQ's clients connect to {cluster.amqp_url()}
MQTT clients connect to mqtt://{LOOPBACK}:{cluster.mqtt_ports[broker]}
RocketMQ's clients connect to {LOOPBACK}:{cluster.rocketmq_ports[broker]}

Ctrl-C stops the cluster and deletes its data."""


def main() -> None:
    argparse.ArgumentParser(
        "python -m demo.playground", description=__doc__.split("\n")[0]
    ).parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start without it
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
        asyncio.run(play(cluster))


if __name__ == "__main__":
    try:
        main()
    except ProcessFailed as error:
        sys.exit(f"the playground did not start: {error}")
