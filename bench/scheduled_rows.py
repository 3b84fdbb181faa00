"""A benchmark of ten million delayed messages."""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from typing import Final

from bench.magnetar_rows import new_topic, next_number, resident_mb
from bench.percentiles import Figures
from magnetar import Client, InitialPosition
from server.local.commands import tree_environment
from server.local.process_cluster import ProcessCluster
from server.local.processes import Child, start

COUNT: Final = 10_000_000
SPAN_S: Final = 1_800.0
BURST: Final = 10_000
QUICK_SHARE: Final = 100
FILL_PER_S: Final = 30_000
"""A low estimate of the scheduling rate, which sets how far ahead the first message is due."""
LIMIT_S: Final = 7_200.0
POLL_S: Final = 1.0


def child(cluster: ProcessCluster, role: str, topic: str, **options: int) -> Child:
    """Start a client of `bench.scheduled_load` in its own process."""
    command = [sys.executable, "-m", "bench.scheduled_load", role, cluster.service_url, topic]
    for name, value in options.items():
        command += [f"--{name.replace('_', '-')}", str(value)]
    log = cluster.directory / f"scheduled-{role}-{next_number()}.log"
    return start(role, command, log, tree_environment())


def finished(client: Child, poll: Callable[[], None]) -> Figures:
    """Call `poll` regularly until the client ends, and return the client's figures.

    Raises ValueError if the client fails or does not end in time.
    """
    deadline_s = time.monotonic() + LIMIT_S
    while client.alive and time.monotonic() < deadline_s:
        poll()
        time.sleep(POLL_S)
    if client.alive:
        raise ValueError(f"{client.name} did not end within {LIMIT_S:g} s: {client.log_end()}")
    if client.process.returncode:
        raise ValueError(f"{client.name} failed: {client.log_end()}")
    figures: Figures = json.loads(client.log_end().splitlines()[-1])
    return figures


class _Peak:
    """Tracks the peak resident memory of a process."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.mb = 0.0

    def poll(self) -> None:
        self.mb = max(self.mb, resident_mb(self._pid))


async def _subscribe(url: str, topic: str) -> None:
    async with Client(url) as client:
        await client.subscribe(topic, "bench", initial_position=InitialPosition.Earliest)


def scheduled(cluster: ProcessCluster, quick: bool) -> Figures:
    """Measure the owner's memory and the lateness of the delayed messages."""
    share = QUICK_SHARE if quick else 1
    count, span_ms, topic = (
        COUNT // share,
        int(SPAN_S * 1000) // (share if quick else 1),
        (new_topic()),
    )
    span_ms = max(span_ms, 30_000)
    asyncio.run(_subscribe(cluster.service_url, topic))
    owner = _Peak(cluster.children[asyncio.run(cluster.owner_of(topic))].pid)
    start_ms = time.time_ns() // 1_000_000 + 2_000 + count * 1000 // FILL_PER_S
    taker = child(cluster, "take", topic, count=count)
    try:
        taker.wait_until_ready("ready")
        filler = child(
            cluster,
            "fill",
            topic,
            count=count,
            start_ms=start_ms,
            span_ms=span_ms,
            burst=BURST // (1 if not quick else 10),
        )
        filled = finished(filler, owner.poll)
        taken = finished(taker, owner.poll)
    finally:
        taker.kill()
    return {
        **taken,
        "scheduled_per_s": filled["scheduled_per_s"],
        "owner_mb": owner.mb,
        "fill_ahead_s": round((start_ms - filled["ended_ms"]) / 1000, 1),
    }
