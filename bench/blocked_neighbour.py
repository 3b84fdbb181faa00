"""A benchmark of one tenant's publish latency while another is blocked at its limit on each port.

The blocked tenant is `public`, because every protocol uses its namespace without a login.
"""

import asyncio
import statistics
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import aiohttp

from bench.children import read_figures
from bench.magnetar_rows import in_loop, start_load
from bench.one_broker import one_broker
from bench.percentiles import Figures
from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.pulsar import raw as pulsar
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.sim.kafka.wire import batch

RATE: Final = 1_000
"""The quiet tenant's rate, in messages of 1 KB per second."""
PUBLISHERS: Final = 50
PAYLOAD: Final = b"x" * 100_000
WINDOW: Final = 20
"""The messages that a publisher sends without waiting, if its protocol allows that."""
LIMIT_BYTES_PER_S: Final = 1_000
PAIRS: Final = 5
SECONDS: Final = 2
SETTLE_S: Final = 0.7
QUIET_TOPIC: Final = "quiet/n/t"


async def _sdk(address: Address) -> None:
    async with Client(f"magnetar://{address}") as client:
        producer = await client.create_producer("sdk")
        while True:
            await asyncio.gather(*(producer.send(PAYLOAD) for _ in range(WINDOW)))


async def _http(address: Address) -> None:
    url = f"http://{address}/messaging/v1/persistent/public/default/http/publish"
    async with aiohttp.ClientSession(raise_for_status=True) as http:
        while True:
            async with http.post(url, json={"messages": [{"payload": PAYLOAD.decode()}]}):
                pass


async def _pulsar(address: Address) -> None:
    async with pulsar.connected(address) as client:
        await client.open_producer("persistent://public/default/pulsar")
        for number in range(WINDOW):
            client.publish(PAYLOAD, number)
        await asyncio.Event().wait()


async def _kafka(address: Address) -> None:
    async with kafka.connected(address) as client:
        await client.metadata("kafka", may_create=True)
        while True:
            await client.produce("kafka", batch(PAYLOAD))


async def _amqp(address: Address) -> None:
    async with amqp.connected(address) as client:
        client.start_publishing(await client.declare("amqp"), *[PAYLOAD] * WINDOW)
        await asyncio.Event().wait()


async def _mqtt(address: Address) -> None:
    async with mqtt.connected(address) as client:
        for _ in range(WINDOW):
            client.start_publishing("blocked", PAYLOAD)
        await asyncio.Event().wait()


async def _rocketmq(address: Address) -> None:
    async with rocketmq.connected(address) as client:
        while True:
            await client.send("rocketmq", PAYLOAD)


_PUBLISH: Final[dict[str, Callable[[Address], Awaitable[None]]]] = {
    "sdk": _sdk,
    "http": _http,
    "pulsar": _pulsar,
    "kafka": _kafka,
    "amqp": _amqp,
    "mqtt": _mqtt,
    "rocketmq": _rocketmq,
}


async def _measure(cluster: ProcessCluster, client: Client, port: str, pairs: int) -> Figures:
    (broker,) = cluster.broker_names
    ports = {"sdk": "ports", "http": "admin_ports"}.get(port, f"{port}_ports")
    address = Address(LOOPBACK, getattr(cluster, ports)[broker])
    paced = ["paced", cluster.service_url, QUIET_TOPIC, f"--rate={RATE}", f"--seconds={SECONDS}"]

    async def p99_ms() -> float:
        await asyncio.sleep(SETTLE_S)
        producer = start_load(cluster, "quiet", *paced)
        return (await asyncio.to_thread(read_figures, producer))["p99_ms"]

    alone, beside = [], []
    for _ in range(pairs):
        alone.append(await p99_ms())
        await client.admin.tenants.set_limits("public", {"publish_rate_bytes": LIMIT_BYTES_PER_S})
        tasks = [asyncio.ensure_future(_PUBLISH[port](address)) for _ in range(PUBLISHERS)]
        try:
            beside.append(await p99_ms())
            for task in filter(asyncio.Future.done, tasks):
                task.result()  # a publisher that has failed was not waiting
        finally:
            await client.admin.tenants.set_limits("public", {"publish_rate_bytes": 0})
            for task in tasks:
                task.cancel()
            for task in tasks:
                with suppress(asyncio.CancelledError):
                    await task
    alone_ms, beside_ms = statistics.median(alone), statistics.median(beside)
    return {f"{port}_ratio": round(beside_ms / alone_ms, 2), f"{port}_beside_ms": beside_ms}


def blocked_neighbour(outer: ProcessCluster, quick: bool) -> Figures:
    """For each port, alternate runs without and with the blocked tenant's publishers."""

    async def run(cluster: ProcessCluster) -> Figures:
        figures: Figures = {}
        async with Client(cluster.service_url) as client:
            await client.admin.tenants.create("quiet")
            await client.admin.namespaces.create("quiet/n")
            for port in _PUBLISH:
                figures |= await _measure(cluster, client, port, 1 if quick else PAIRS)
        return {"p99_ratio": max(figures[f"{port}_ratio"] for port in _PUBLISH), **figures}

    with one_broker(outer, "pulsar", "kafka", "amqp", "mqtt", "rocketmq") as (cluster, _, _):
        return in_loop(run(cluster))
