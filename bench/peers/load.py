"""A producer or consumer process: `python -m bench.peers.load ROLE CLIENT ADDRESS TOPIC …`.

The process shares a few counters with its parent through a file. A producer prints its latencies as
its last line, as JSON. They run from the call that sends a message to its confirmation.
"""

from __future__ import annotations

import argparse
import gc
import json
import mmap
import os
import time
from array import array
from collections import deque
from collections.abc import Iterator
from enum import IntEnum
from importlib import import_module
from itertools import cycle
from pathlib import Path
from typing import Final

import uvloop

from bench.peers.clients import Consume, Producers
from bench.peers.workloads import WORKLOADS, Workload
from bench.percentiles import latencies_ms

READY: Final = "load is ready"
KEYS: Final = [f"key-{number}" for number in range(10_000)]
MAX_UNCONSUMED: Final = 20_000
"""A producer pauses this far ahead of its consumer, so that it cannot take the consumer's CPU."""


class Counter(IntEnum):
    PHASE = 0
    CONFIRMED = 1
    CONSUMED = 2


class Phase(IntEnum):
    WARMING = 0
    MEASURING = 1
    STOPPING = 2


def open_counters(path: Path) -> memoryview:
    """Map the shared counters, which start at 0 if the file is new."""
    with path.open("a+b") as file:
        file.truncate(8 * len(Counter))
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


class Load:
    """Sends messages in slots. Each unconfirmed message occupies one slot of the window."""

    def __init__(self, workload: Workload, counters: memoryview) -> None:
        self._workload = workload
        self._counters = counters
        self._free = deque(range(workload.window))
        self._sent_s = [0.0] * workload.window
        self._confirmed = 0
        self._measuring = False
        self._errors: list[object] = []
        self.latencies_s = array("d")

    def confirmed(self, slot: int, error: object) -> None:
        """Record the outcome of a send. A client may call this from a thread of its own."""
        if error is not None:
            self._errors.append(error)
        elif self._measuring:
            self.latencies_s.append(time.monotonic() - self._sent_s[slot])
        self._free.append(slot)
        self._confirmed += 1

    async def run(self, producers: Producers) -> None:
        workload, counters, free, sent_s = self._workload, self._counters, self._free, self._sent_s
        keys: Iterator[str | None] = cycle(KEYS if workload.partitions > 1 else [None])
        payload, send, due_s = os.urandom(workload.size_bytes), producers.send, time.monotonic()
        while (phase := counters[Counter.PHASE]) != Phase.STOPPING and not self._errors:
            self._measuring = phase == Phase.MEASURING
            counters[Counter.CONFIRMED] = self._confirmed
            if workload.consumed and self._confirmed - counters[Counter.CONSUMED] > MAX_UNCONSUMED:
                await producers.sleep(0.002)
                continue
            count = len(free)
            if workload.rate:
                count = min(count, int((time.monotonic() - due_s) * workload.rate + 1))
                due_s += count / workload.rate
            for _ in range(count):
                slot = free.popleft()
                sent_s[slot] = time.monotonic()
                send(slot, payload, next(keys))
            if workload.rate:
                await producers.sleep(max(due_s - time.monotonic(), 0.0001))
            else:
                await producers.wait()
        self._measuring = False
        deadline_s = time.monotonic() + 30
        while len(free) < workload.window and time.monotonic() < deadline_s:
            await producers.wait()
        if self._errors or len(free) < workload.window:
            raise RuntimeError(f"messages were not confirmed: {self._errors[:1]}")
        counters[Counter.CONFIRMED] = self._confirmed


async def _run(arguments: argparse.Namespace) -> None:
    client = import_module(f"bench.peers.clients.{arguments.client}")
    workload, counters = WORKLOADS[arguments.workload], open_counters(arguments.counters)
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    if arguments.role == "producer":
        load = Load(workload, counters)
        producers: Producers = await client.open_producers(
            arguments.address, arguments.topic, workload, load.confirmed
        )
        print(READY, flush=True)
        await load.run(producers)
        print(json.dumps(latencies_ms(load.latencies_s)), flush=True)
        os._exit(0)  # the clients' threads need no orderly end

    def consumed(count: int, size_bytes: int) -> None:
        if size_bytes != count * workload.size_bytes:
            raise RuntimeError(f"{count} messages have {size_bytes} bytes")
        counters[Counter.CONSUMED] += count

    consume: Consume = client.consume
    await consume(arguments.address, arguments.topic, lambda: print(READY, flush=True), consumed)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.peers.load", description=__doc__)
    parser.add_argument("role", choices=["producer", "consumer"])
    for name in ("client", "address", "topic", "workload"):
        parser.add_argument(name)
    parser.add_argument("counters", type=Path)
    uvloop.run(_run(parser.parse_args()))


if __name__ == "__main__":
    main()
