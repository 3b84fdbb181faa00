"""AMQP, MQTT and RocketMQ at a new broker, while a real broker of release 0.2.0 owns the topic."""

from __future__ import annotations

import asyncio

import pika
import pytest

from magnetar import Client, InitialPosition
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.releases import unpack

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def old_cluster(tmp_path_factory):
    tree = tmp_path_factory.mktemp("release")
    environment = unpack("0.2.0", tree)
    with ProcessCluster(tree / "cluster", brokers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def addresses(old_cluster):
    """Start the new broker, and return the address of each protocol."""

    async def load_topics() -> None:
        async with Client(old_cluster.service_url) as client:
            for topic in ("mqtt", "t"):
                await client.subscribe(topic, "s")

    asyncio.run(load_topics())
    ports = {name: free_port() for name in ("admin", "amqp", "mqtt", "rocketmq")}
    command = magnetar("broker", "--metadata", old_cluster.metadata_url, f"--port={free_port()}")
    command += [f"--{name}-port={port}" for name, port in ports.items()]
    child = start("new", command, old_cluster.directory / "new.log", tree_environment())
    try:
        child.wait_until_ready(READY)
        yield {name: Address(LOOPBACK, port) for name, port in ports.items()}
    finally:
        stop([child])


def test_a_queue_is_refused_with_the_reason(addresses):
    parameters = pika.ConnectionParameters(LOOPBACK, addresses["amqp"].port)
    with (
        pytest.raises(pika.exceptions.AMQPError, match="upgraded"),
        pika.BlockingConnection(parameters) as connection,
    ):
        connection.channel().queue_declare("q", durable=True)


async def test_an_mqtt_client_is_refused_with_the_reason(addresses):
    with pytest.raises(mqtt.Closed, match="upgraded"):
        async with mqtt.connected(addresses["mqtt"]):
            pass


async def test_a_refused_half_message_does_not_reach_the_old_owner(old_cluster, addresses):
    async with rocketmq.connected(addresses["rocketmq"]) as raw:
        with pytest.raises(rocketmq.Refused, match="upgrade"):
            await raw.send_half("t", b"half")
        with pytest.raises(rocketmq.Refused, match="upgrade"):
            await raw.receive("t")
        await raw.send("t", b"normal")

    async with Client(old_cluster.service_url) as client:
        consumer = await client.subscribe("t", "s", initial_position=InitialPosition.Earliest)
        assert (await consumer.receive(30_000)).data == b"normal"
        assert not (await client.admin.schedule.list("t")).messages
