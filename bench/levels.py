"""Where memory, metadata nodes and disks level off while clients, topics and queues come and go.

    python -m bench.levels --minutes 40

The cluster has one broker, three bookies and ZooKeeper, with default settings. Every name is new.
"""

import argparse
import asyncio
import itertools
import json
import re
import tempfile
import time
from pathlib import Path
from typing import Any, Final

import aiohttp
import uvloop

from bench import report
from bench.amqp_rows import use_temporary_queue
from bench.magnetar_rows import resident_mb
from bench.one_broker import count_nodes
from bench.percentiles import Figures
from broker.protocols.kafka.messages.cluster import FindCoordinatorRequest
from broker.protocols.kafka.messages.groups import DeleteGroupsRequest
from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.zookeeper_server import running_zookeeper

PAYLOAD: Final = bytes(100_000)
"""It is large enough for the bookies to fill and free several files of their logs in a run."""
SAMPLE_INTERVAL_S: Final = 30
PARTS: Final = 8
PARTITIONS: Final = (0, 0, 0, 2)
WAIT_MS: Final = 60_000
SMALL: Final = {
    "bookie_options": ["--set=memory_budget_bytes=67108864", "--set=internal.file_bytes=33554432"],
    "broker_options": ["--set=internal.state_compaction_bytes=524288"],
}


class Visitors:
    """Each method is one visit, which leaves nothing that an operator could list."""

    def __init__(self, cluster: ProcessCluster, client: Client) -> None:
        self._cluster = cluster
        self._client = client

    def _address(self, ports: dict[str, int]) -> Address:
        return Address(LOOPBACK, *ports.values())

    async def sdk_client(self, number: int) -> None:
        async with Client(self._cluster.service_url) as client:
            consumer = await client.subscribe("orders", f"visitor-{number}")
            await (await client.create_producer("orders")).send(PAYLOAD)
            await consumer.acknowledge(await consumer.receive(WAIT_MS))
            await consumer.unsubscribe()

    async def topic(self, number: int) -> None:
        client, name = self._client, f"topic-{number}"
        await client.admin.topics.create(name, PARTITIONS[number % len(PARTITIONS)])
        async with client.subscribe(name, "s") as consumer, client.create_producer(name) as sender:
            await sender.send(PAYLOAD)
            await consumer.acknowledge(await consumer.receive(WAIT_MS))
        await client.admin.topics.delete(name, force=True)

    async def queue(self, _number: int) -> None:
        await use_temporary_queue(self._address(self._cluster.amqp_ports))

    async def device(self, number: int) -> None:
        address = self._address(self._cluster.mqtt_ports)
        async with mqtt.connected(address, f"device-{number}") as device:
            await device.subscribe(f"devices/{number}")
            await device.publish(f"devices/{number}", b"reading")
            await device.receive()
            await device.disconnect()

    async def kafka_group(self, number: int) -> None:
        async with kafka.connected(self._address(self._cluster.kafka_ports)) as client:
            await client.call(FindCoordinatorRequest(name := f"group-{number}"), 2)
            await client.commit(name, "events", 0)
            [deleted] = (await client.call(DeleteGroupsRequest([name]))).groups
            if deleted.error:
                raise ValueError(f"deleting {name} has failed with Kafka's error {deleted.error}")


def _size_mb(folder: Path) -> float:
    total = 0
    for parent, _, names in folder.walk():
        total += sum(_file_bytes(parent / name) for name in names)
    return round(total / 2**20, 1)


def _file_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


async def _budgeted_mb(port: int) -> float:
    """Return the memory of a bookie's buffers and caches, which its budget bounds."""
    async with aiohttp.request("GET", f"http://{LOOPBACK}:{port}/metrics") as page:
        uses = re.findall(r"_memory_used_bytes\{.*\} (\S+)", await page.text())
    return round(sum(map(float, uses)) / 2**20, 1)


async def _sample(cluster: ProcessCluster, cycles: int) -> Figures:
    broker, bookie = (cluster.children[x[0]] for x in (cluster.broker_names, cluster.bookie_names))
    return {
        "cycles": cycles,
        "broker_mb": resident_mb(broker.pid),
        "bookie_mb": resident_mb(bookie.pid),
        "bookie_budgeted_mb": await _budgeted_mb(cluster.admin_ports[bookie.name]),
        "broker_files": len([*Path(f"/proc/{broker.pid}/fd").iterdir()]),
        "nodes": await count_nodes(cluster),
        "disk_mb": _size_mb(cluster.directory / bookie.name),
    }


async def _run(cluster: ProcessCluster, duration_s: float, rate: float) -> list[Figures]:
    samples: list[Figures] = []
    async with Client(cluster.service_url) as client:
        await client.admin.topics.create("events")
        resident = await client.subscribe("orders", "resident")  # or the topic keeps all messages
        visitors, began_s = Visitors(cluster, client), time.monotonic()
        visits = visitors.sdk_client, visitors.topic, visitors.queue, visitors.device
        for number in itertools.count():
            if (elapsed_s := time.monotonic() - began_s) >= len(samples) * SAMPLE_INTERVAL_S:
                samples.append(await _sample(cluster, number))
                print(f"{elapsed_s:5.0f} s", samples[-1], flush=True)
            if elapsed_s >= duration_s:
                break
            pause = asyncio.sleep(1 / rate)
            await asyncio.gather(pause, *(one(number) for one in (*visits, visitors.kafka_group)))
            await resident.acknowledge(await resident.receive(WAIT_MS))
    return samples


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.levels", description=__doc__)
    parser.add_argument("--minutes", type=float, default=40)
    parser.add_argument("--rate", type=float, default=5, help="the most cycles per second")
    parser.add_argument(
        "--output", type=Path, default=Path(__file__).parent / "results/levels.json"
    )
    parser.add_argument(
        "--small", action="store_true", help="use buffers, files and state ledgers that fill sooner"
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, running_zookeeper(Path(name, "zk")) as zookeeper:
        url = f"zk://{zookeeper.address}/levels"
        options: dict[str, Any] = {"amqp": True, "mqtt": True, "kafka": True, "brokers": 1}
        options |= SMALL if arguments.small else {}
        with ProcessCluster(Path(name, "cluster"), metadata_url=url, **options) as cluster:
            samples = uvloop.run(_run(cluster, arguments.minutes * 60, arguments.rate))
    parts = [
        {figure: max(one[figure] for one in part) for figure in part[0]}
        for part in itertools.batched(samples[1:], max(len(samples) // PARTS, 1), strict=False)
    ]
    found = {
        "machine": report.machine(),
        "minutes": arguments.minutes,
        "small": arguments.small,
        "highest": parts,
    }
    arguments.output.write_text(json.dumps(found, indent=1) + "\n")


if __name__ == "__main__":
    main()
