"""Benchmarks of many MQTT devices, topics and retained messages."""

import asyncio
import hashlib
import itertools
import resource
import secrets
import tempfile
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import AsyncExitStack
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from bench.magnetar_rows import in_loop, resident_mb
from bench.one_broker import count_nodes, one_broker
from bench.peers.servers import run_tool
from bench.percentiles import Figures, latencies_ms
from bench.usage import processor_s
from magnetar import Client
from magnetar.runtime.network import Address
from magnetar.tokens import Key
from server.local.commands import magnetar, tree_environment
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.mqtt.raw import PERSISTENT, Raw, Will, connected

QUICK_SHARE: Final = 100
DEVICES: Final = 10_000
AT_ONCE: Final = 100
TOPICS: Final = 1_000_000
WINDOW: Final = 500
READERS: Final = 200
READ_EACH: Final = 1_000
PUBLISH_INTERVAL_S: Final = 0.005
KEEP_ALIVE_S: Final = 60
IDLE_S: Final = 2 * KEEP_ALIVE_S
ITERATIONS: Final = 4_096
"""With SHA-512, these cost at least as much as the SCRAM-SHA-256 hash of a created user."""


def _allow_many_sockets() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 4 * DEVICES), most))


def many_devices(outer: ProcessCluster, quick: bool) -> Figures:
    """Each device has a persistent session, a will and a subscription, and gets one message."""
    count = DEVICES // (QUICK_SHARE if quick else 1)
    _allow_many_sockets()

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


def many_logins(outer: ProcessCluster, quick: bool) -> Figures:
    """Each device is a stored user, and all have one group's grant. Each has a subscription.

    The users are imported from Mosquitto's password file.
    """
    count = DEVICES // (QUICK_SHARE if quick else 1)
    passwords = {f"device-{number}": secrets.token_hex(12) for number in range(count)}
    secret = secrets.token_hex(32)
    _allow_many_sockets()
    with tempfile.TemporaryDirectory(dir=outer.directory) as name:
        key, file = Path(name, "key"), Path(name, "passwd")
        key.write_text(secret)
        with ThreadPoolExecutor() as threads:
            file.write_text("".join(threads.map(_mosquitto_line, passwords, passwords.values())))
        access = "--access-control=enforce", f"--token-key={key}", "--superuser=root"
        options = *access, "--allow-open-metadata"
        token = {"MAGNETAR_TOKEN": Key("HS256", secret.encode()).sign({"sub": "root"})}
        with one_broker(outer, "mqtt", options=options) as (cluster, address, pid):
            for command in (
                ("users", "import", str(file), "--tenant=public", "--group=fleet"),
                ("permissions", "grant", "fleet", "produce,consume", "--namespace=public/default"),
            ):
                line = magnetar("admin", *command, f"--url={cluster.service_url}")
                run_tool(line, tree_environment() | token)
            return in_loop(_log_in_and_idle(address, pid, passwords, 1 if quick else IDLE_S))


def _mosquitto_line(name: str, password: str) -> str:
    salt = secrets.token_bytes(12)
    digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, ITERATIONS)
    return f"{name}:$7${ITERATIONS}${b64encode(salt).decode()}${b64encode(digest).decode()}\n"


async def _log_in_and_idle(
    address: Address, pid: int, passwords: dict[str, str], idle_s: float
) -> Figures:
    devices: list[Raw] = []
    waiting = iter(passwords.items())

    async def log_in() -> None:
        for name, password in waiting:
            login = {"user": name, "password": password, "keep_alive_s": KEEP_ALIVE_S}
            device = await stack.enter_async_context(connected(address, name, **login))
            assert await device.subscribe(f"{name}/in/#") == [1]
            devices.append(device)

    async def ping() -> None:
        """Ping each device once per keep-alive interval, evenly spread."""
        began_s = time.monotonic()
        for number in itertools.count():
            due_s = began_s + number * KEEP_ALIVE_S / len(passwords)
            await asyncio.sleep(due_s - time.monotonic())
            if (at := number % len(passwords)) < len(devices):
                devices[at].start_ping()

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        pinging = tasks.create_task(ping())
        began_s, before_s = time.monotonic(), processor_s(pid)
        await asyncio.gather(*(log_in() for _ in range(AT_ONCE)))
        connected_s, busy_s = time.monotonic(), processor_s(pid)
        await asyncio.sleep(idle_s)
        idle_share = (processor_s(pid) - busy_s) / (time.monotonic() - connected_s)
        for device in devices:  # this fails if one was disconnected
            await device.sync()
        pinging.cancel()
    return {
        "connect_s": round(connected_s - began_s, 1),
        "connect_processor_s": round(busy_s - before_s, 1),
        "idle_core_percent": round(100 * idle_share, 1),
    }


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


async def _retain(device: Raw, count: int, payload: bytes) -> AsyncIterator[None]:
    """Retain messages at one site per READ_EACH, all sites in turn. Yield after each window."""
    for start in range(0, count, WINDOW):
        for number in range(start, start + WINDOW):
            meter, site = divmod(number, count // READ_EACH)
            device.start_publishing(f"site/{site}/meter/{meter}/state", payload, 0, retain=True)
        assert not await device.publish("last", b"")
        yield


def many_retained(outer: ProcessCluster, quick: bool) -> Figures:
    """The memory is the highest that was seen. `load_s` lasts until a message is delivered."""
    count, payload = TOPICS // (QUICK_SHARE if quick else 1), secrets.token_bytes(1_000)

    async def run(cluster: ProcessCluster, address: Address, pid: int) -> Figures:
        async with connected(address) as device, Client(cluster.service_url) as client:
            await device.publish("first", b"")
            before_mb, before_s = resident_mb(pid), processor_s(pid)
            most_mb = max([resident_mb(pid) async for _ in _retain(device, count, payload)])
            used_s, began_s = processor_s(pid) - before_s, time.monotonic()
            await client.admin.topics.unload("mqtt")
            await device.subscribe("site/0/meter/0/state")
            assert await device.payloads() == [payload]
            load_s = time.monotonic() - began_s
            stats = (await client.admin.topics.stats("mqtt")).mqtt
            assert stats is not None and stats.retained_messages == count, stats
            return {
                "grown_mb": round(max(most_mb, resident_mb(pid)) - before_mb, 1),
                "load_s": round(load_s, 2),
                "processor_us_per_message": round(1e6 * used_s / count),
            }

    with one_broker(outer, "mqtt") as started:
        return in_loop(run(*started))


def _read_retained(address: Address, readers: int) -> None:
    async def read(site: int) -> None:
        async with connected(address) as one:
            await one.subscribe(f"+/{site}/meter/+/state")
            assert all(message.retain for message in await one.receive(READ_EACH))

    async def read_all() -> None:
        await asyncio.gather(*map(read, range(readers)))

    in_loop(read_all())


def retained_reads(outer: ProcessCluster, quick: bool) -> Figures:
    """The latencies are those of another client's publishes with QoS 1, until all have read."""
    readers, payload = 10 if quick else READERS, secrets.token_bytes(100)

    async def run(address: Address, pid: int) -> Figures:
        async with connected(address) as device:
            async for _ in _retain(device, readers * READ_EACH, payload):
                pass
            began_s, before_s, latencies_s = time.monotonic(), processor_s(pid), []
            reading = asyncio.wrap_future(other_process.submit(_read_retained, address, readers))
            while not reading.done():
                sent_s = time.monotonic()
                assert not await device.publish("other", payload)
                latencies_s.append(time.monotonic() - sent_s)
                await asyncio.sleep(PUBLISH_INTERVAL_S)
            await reading
            used_s = processor_s(pid) - before_s
            return latencies_ms(latencies_s) | {
                "read_s": round(time.monotonic() - began_s, 1),
                "processor_us_per_message": round(1e6 * used_s / readers / READ_EACH),
            }

    with (
        one_broker(outer, "mqtt") as (_, address, pid),
        ProcessPoolExecutor(1, get_context("spawn")) as other_process,
    ):
        other_process.submit(_read_retained, address, 0).result()  # so that it has started
        return in_loop(run(address, pid))
