"""Benchmarks of many MQTT devices, many MQTT topics, and QoS 1 beside Mosquitto."""

from __future__ import annotations

import asyncio
import json
import resource
import shutil
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final

from bench.magnetar_rows import in_loop, resident_mb
from bench.one_broker import count_nodes, one_broker
from bench.peers.servers import mosquitto, run_tool
from bench.percentiles import Figures
from demo.cluster import ROOT, ProcessCluster
from demo.ports import free_port
from magnetar.runtime.network import Address
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will, connected

PAHO_GO: Final = "github.com/eclipse/paho.mqtt.golang@v1.5.2"
QUICK_SHARE: Final = 100
DEVICES: Final = 10_000
AT_ONCE: Final = 100
TOPICS: Final = 1_000_000
WINDOW: Final = 500
PUBLISHERS: Final = 100
ROUNDS: Final = 3
ROUND_S: Final = 8


def many_devices(outer: ProcessCluster, quick: bool) -> Figures:
    """Each device has a persistent session, a will and a subscription, and gets one message."""
    count, (_, most) = (
        DEVICES // (QUICK_SHARE if quick else 1),
        resource.getrlimit(resource.RLIMIT_NOFILE),
    )
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 4 * DEVICES), most))

    async def run(address: Address, pid: int) -> Figures:
        async with AsyncExitStack() as stack:

            async def add(name: str) -> None:
                options = {"will": Will(f"{name}/state", b"off"), "keep_alive_s": 600, **PERSISTENT}
                device = await stack.enter_async_context(connected(address, name, **options))
                await device.subscribe(f"{name}/in/#")
                await device.publish(f"{name}/in/a", bytes(100))
                await device.receive()

            await add("first")
            before_mb = resident_mb(pid)
            for start in range(0, count, AT_ONCE):
                await asyncio.gather(*(add(f"device-{start + at}") for at in range(AT_ONCE)))
            return {"kb_per_device": round(1024 * (resident_mb(pid) - before_mb) / count, 1)}

    with one_broker(outer, "mqtt") as (_, address, pid):
        return in_loop(run(address, pid))


def many_mqtt_topics(outer: ProcessCluster, quick: bool) -> Figures:
    async def run(cluster: ProcessCluster, address: Address, pid: int) -> Figures:
        async with connected(address) as device:
            await device.publish("first", b"")
            nodes, before_mb = await count_nodes(cluster), resident_mb(pid)
            for start in range(0, TOPICS // (QUICK_SHARE if quick else 1), WINDOW):
                for number in range(start, start + WINDOW):
                    device.start_publishing(f"devices/{number}/state", b"on", 0)
                assert not await device.publish("last", b"")
            grown_mb = round(resident_mb(pid) - before_mb, 1)
            return {"added_nodes": await count_nodes(cluster) - nodes, "grown_mb": grown_mb}

    with one_broker(outer, "mqtt") as started:
        return in_loop(run(*started))


def go_client() -> Path:
    """Build `mqtt_devices.go`. The first time, this needs the network."""
    folder = ROOT / "build" / "bench" / "mqtt"
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(Path(__file__).with_name("mqtt_devices.go"), folder)
    if not (folder / "go.sum").exists():
        (folder / "go.mod").write_text("module devices\n")
        run_tool(["go", "-C", str(folder), "get", PAHO_GO])
    run_tool(["go", "-C", str(folder), "build", "-buildvcs=false", "-o", "devices"])
    return folder / "devices"


def beside_mosquitto(outer: ProcessCluster, quick: bool) -> Figures:
    """The same Go client runs against both in turn. The ratio is the median of the rounds'."""
    program, port = str(go_client()), free_port()

    def rate(at: int) -> float:
        arguments = (at, at, PUBLISHERS, 1 if quick else ROUND_S)
        figures = json.loads(run_tool([program, *map(str, arguments)]))
        assert not figures["missing"], figures
        return figures["messages_per_s"]

    with one_broker(outer, "mqtt") as (own, address, _), mosquitto.running(own.directory, port):
        rounds = [(rate(address.port), rate(port)) for _ in range(1 if quick else ROUNDS)]
    return {
        "messages_per_s": median(ours for ours, _ in rounds),
        "mosquitto_per_s": median(theirs for _, theirs in rounds),
        "of_mosquitto": round(median(ours / theirs for ours, theirs in rounds), 2),
    }
