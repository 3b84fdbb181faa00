"""Runs one workload on one system, and reads the processes' counters from /proc."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from bench.children import read_figures
from bench.magnetar_rows import next_number, resident_mb
from bench.peers.load import KEYS, READY, Counter, Phase, open_counters
from bench.peers.servers import System
from bench.peers.workloads import Workload
from bench.percentiles import Figures
from bench.profile import processor_s
from server.local.commands import tree_environment
from server.local.processes import Child, ProcessFailed, start

WARM_UP_S: Final = 1.0
LIMIT_S: Final = 120.0


class _Sample(NamedTuple):
    time_s: float
    messages: int
    server_cpu_s: float
    broker_cpu_s: float
    client_cpu_s: float
    written_bytes: int


def measure(system: System, workload: Workload, folder: Path, seconds: float) -> Figures:
    """Run the workload on a new topic, and return its figures. Raises ProcessFailed."""
    topic = f"bench-{next_number()}"
    counters = open_counters(folder / topic)
    clients: list[Child] = []
    with system.topic(topic, workload.partitions), ExitStack() as stack:

        def start_client(role: str) -> Child:
            command = [sys.executable, "-m", "bench.peers.load", role, system.client]
            command += [system.address, topic, workload.name, str(folder / topic)]
            variables = {**tree_environment(), **system.environment}
            clients.append(child := start(role, command, folder / f"{topic}-{role}.log", variables))
            stack.callback(child.kill)
            child.wait_until_ready(READY, LIMIT_S)
            return child

        def sample(counter: Counter) -> _Sample:
            return _Sample(
                time.monotonic(),
                counters[counter],
                _cpu_s(system.pids),
                _cpu_s(system.broker_pids),
                _cpu_s([one.pid for one in clients if one.alive]),
                _written_bytes(system.pids),
            )

        if workload.consumed:
            start_client("consumer")
        producer = start_client("producer")
        counted = Counter.CONSUMED if workload.consumed else Counter.CONFIRMED
        # A system may still be creating partitions, so each of them must confirm messages first.
        ready = 2 * len(KEYS) if workload.partitions > 1 else workload.window
        _wait_for(lambda: counters[counted] >= ready or workload.rate > 0, clients)
        time.sleep(WARM_UP_S)
        counters[Counter.PHASE], first = Phase.MEASURING, sample(counted)
        time.sleep(seconds)
        last, counters[Counter.PHASE] = sample(counted), Phase.STOPPING
        latencies = read_figures(producer)
        clients.remove(producer)
        if workload.drained:
            start_client("consumer")
            _wait_for(lambda: counters[Counter.CONSUMED] > 0, clients)
            first, latencies = sample(Counter.CONSUMED), {}
        if clients:  # every confirmed message must arrive
            _wait_for(lambda: counters[Counter.CONSUMED] >= counters[Counter.CONFIRMED], clients)
        if workload.drained:
            last = sample(Counter.CONSUMED)
        memory_mb = round(sum(map(resident_mb, system.pids)))
    os.sync()  # so that the next system does not pay for this one's unsynced writes
    return {**_rates(first, last), **latencies, "server_memory_mb": memory_mb}


def _rates(first: _Sample, last: _Sample) -> Figures:
    used = _Sample(*(after - before for before, after in zip(first, last, strict=True)))
    if not used.messages:
        raise ProcessFailed("no message was confirmed or consumed during the measurement")
    broker = {"broker_cpu_us": round(used.broker_cpu_s / used.messages * 1e6, 1)}
    return {
        **(broker if used.broker_cpu_s else {}),
        "messages_per_s": round(used.messages / used.time_s),
        "server_cpu_us": round(used.server_cpu_s / used.messages * 1e6, 1),
        "client_cpu_us": round(used.client_cpu_s / used.messages * 1e6, 1),
        "written_bytes": round(used.written_bytes / used.messages),
    }


def _wait_for(condition: Callable[[], bool], clients: Sequence[Child]) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while not condition():
        for client in clients:
            if not client.alive or time.monotonic() > deadline_s:
                raise ProcessFailed(f"the {client.name} ended or hangs: {client.log_end()}")
        time.sleep(0.005)


def _cpu_s(pids: Sequence[int]) -> float:
    return sum(map(processor_s, pids))


def _written_bytes(pids: Sequence[int]) -> int:
    """Return the bytes that the processes have written to files, whether synced or not."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))
