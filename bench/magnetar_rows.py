"""The basic benchmarks of Magnetar, and functions that other benchmarks share."""

import asyncio
import itertools
import sys
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final

import uvloop

from bench.load import Paced
from bench.percentiles import Figures
from magnetar import Client
from magnetar.errors import MagnetarError
from server.local.commands import magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import Child, start, stop

KILLED_RATE: Final = 1_000
KILL_AFTER_S: Final = 3.0
KILLED_RUN_S: Final = 10.0
STANDALONE_LIMIT_S: Final = 30.0

_numbers = itertools.count(1)


def next_number() -> int:
    """Return a new number, for unique names."""
    return next(_numbers)


def new_topic() -> str:
    """Return an unused topic name."""
    return f"persistent://public/default/bench-{next(_numbers)}"


def start_load(cluster: ProcessCluster, name: str, *arguments: str) -> Child:
    command = [sys.executable, "-m", "bench.load", *arguments]
    log = cluster.directory / f"{name}-{next(_numbers)}.log"
    return start(name, command, log, tree_environment())


def in_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new uvloop event loop."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(work)


def owner_killed(cluster: ProcessCluster, _quick: bool) -> Figures:
    """Kill the topic's owner while 1,000 messages per second are published, then restart it."""
    topic = new_topic()
    owner = asyncio.run(cluster.owner_of(topic))
    try:
        return in_loop(_publish_and_kill(cluster, topic, owner))
    finally:
        cluster.restart(owner)


def bookie_killed(cluster: ProcessCluster, _quick: bool) -> Figures:
    """Kill a bookie while 1,000 messages per second are published, then restart it."""
    victim = cluster.bookie_names[0]
    try:
        return in_loop(_publish_and_kill(cluster, new_topic(), victim))
    finally:
        cluster.restart(victim)


async def _publish_and_kill(cluster: ProcessCluster, topic: str, victim: str) -> Figures:
    """Kill `victim` while publishing, and return the effect on the producer.

    `silence_s` runs from the kill to the first receipt of a message that was sent after it.
    `added_ms` is the worst latency after the kill minus the median before it.
    """
    settled: list[tuple[float, float]] = []
    async with (
        Client(cluster.service_url) as client,
        await client.create_producer(topic) as producer,
    ):
        load = Paced(producer, KILLED_RATE)
        load.on_settled = lambda due_s, now_s: settled.append((due_s, now_s))
        running = asyncio.create_task(load.run(KILLED_RUN_S))
        await asyncio.sleep(KILL_AFTER_S)
        killed_s = time.perf_counter()
        cluster.kill(victim)
        await running
    before = sorted(now_s - due_s for due_s, now_s in settled if now_s < killed_s)
    after = [(due_s, now_s) for due_s, now_s in settled if due_s >= killed_s]
    worst_s = max(now_s - due_s for due_s, now_s in settled if now_s >= killed_s)
    return {
        "silence_s": round(min(now_s for _, now_s in after) - killed_s, 3),
        "added_ms": round((worst_s - before[len(before) // 2]) * 1000, 1),
        "errors": load.errors,
    }


def standalone(outer: ProcessCluster, _quick: bool) -> Figures:
    """Measure the time from process start to the first durable message, and the memory then."""
    directory, port, name = outer.directory, free_port(), f"standalone-{next(_numbers)}"
    command = magnetar(
        "standalone", "--data", str(directory / name), "--port", str(port), "--http-port",
        str(free_port()),
    )  # fmt: skip
    began_s = time.perf_counter()
    child = start(name, command, directory / f"{name}.log", tree_environment())
    try:
        asyncio.run(_first_message(f"magnetar://{LOOPBACK}:{port}", child))
        first_s = time.perf_counter() - began_s
        return {"first_durable_s": round(first_s, 2), "resident_mb": resident_mb(child.pid)}
    finally:
        stop([child])


async def _first_message(url: str, child: Child) -> None:
    deadline_s = time.perf_counter() + STANDALONE_LIMIT_S
    while True:
        try:
            async with Client(url, operation_timeout_seconds=5) as client:
                producer = await client.create_producer("first")
                await producer.send(b"durable?")
                return
        except MagnetarError:
            if time.perf_counter() > deadline_s or not child.alive:
                raise
            await asyncio.sleep(0.02)


def resident_mb(pid: int) -> float:
    """Return the current resident memory of a process."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return round(int(line.split()[1]) / 1024, 1)
    raise ValueError(f"process {pid} has no resident memory")
