"""The checks and figures that all scenarios share."""

import asyncio
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.limited.cluster import LimitedCluster
from bench.limited.load import connected, count_lost, in_background
from bench.limited.results import progress
from magnetar import Client, Consumer
from magnetar.errors import MagnetarError

MIB: Final = 1 << 20
MAX_DISK_BYTES: Final = 10**10
PROGRESS_S: Final = 10
ACKNOWLEDGEMENT_PAUSE_S: Final = 0.5
MAX_ACKNOWLEDGEMENT_S: Final = 30
"""The SDK's default timeout of an operation."""
ROUND_TRIPS: Final = 20
NORMAL_SLOWDOWN: Final = 5
NORMAL_ROUND_TRIP_MS: Final = 50
"""A round trip is normal below this time, or below `NORMAL_SLOWDOWN` times that at the start."""
RECOVERY_LIMIT_S: Final = 120


class Trial:
    """One run of a scenario. It has passed if `failures` is empty."""

    def __init__(self, cluster: LimitedCluster, seconds: float) -> None:
        self.cluster = cluster
        self.seconds = seconds
        self.figures: dict[str, Any] = {"seconds": seconds}
        self.failures: list[str] = []
        self.status: Callable[[], object] = str
        """Returns what the scenario adds to each line of progress."""
        self._broker = cluster.children[cluster.broker_names[0]]
        self._acknowledged_s: list[float] = []

    def check(self, condition: object, failure: str) -> None:
        if not condition:
            self.failures.append(failure)

    async def run(self, scenario: Callable[[Trial, Client], Awaitable[None]]) -> None:
        try:
            async with connected(self.cluster) as client, in_background(self._watch()):
                self.figures["round_trip_before_ms"] = await self._round_trip_ms()
                await scenario(self, client)
        except Exception as error:
            if not self.cluster.ended():
                traceback.print_exc()
                self.failures.append(repr(error))
        self.failures += self.cluster.ended()
        self._note_memory()
        self.figures["peak_group_mib"] = self.cluster.groups.peak_bytes(self._broker.name) // MIB

    async def _watch(self) -> None:
        while True:
            for _ in range(PROGRESS_S):
                await asyncio.sleep(1)
                if self.cluster.ended():
                    raise RuntimeError("a server has ended")
                self._note_memory()
            disk_bytes = _disk_bytes(self.cluster.directory)
            self.figures["disk_mib"] = disk_bytes // MIB
            progress(
                f"broker {self.figures['resident_mib']} MiB, disks {disk_bytes // MIB} MiB,"
                f" {len(self._acknowledged_s)} acknowledgements; {self.status()}"
            )
            if disk_bytes > MAX_DISK_BYTES:
                raise RuntimeError(f"the bookies store {disk_bytes} bytes; use fewer --seconds")

    def _note_memory(self) -> None:
        names = {"VmRSS:": "resident_mib", "VmHWM:": "peak_resident_mib"}
        with suppress(OSError):
            for line in Path(f"/proc/{self._broker.pid}/status").read_text().splitlines():
                key, *values = line.split()
                if key in names:
                    self.figures[names[key]] = int(values[0]) // 1024

    @asynccontextmanager
    async def acknowledging(self) -> AsyncIterator[None]:
        """Check that another client can acknowledge messages all through the block."""
        topic = f"acknowledged-{time.time_ns()}"
        async with connected(self.cluster) as client:
            consumer = await client.subscribe(topic, "bench")
            producer = await client.create_producer(topic)
            count = round((self.seconds + 3_600) / ACKNOWLEDGEMENT_PAUSE_S)
            await (await producer.send_many([b"x"] * count))
            async with in_background(self._acknowledge(consumer)):
                yield
        waits_s = self._acknowledged_s
        self.figures["acknowledgements"] = len(waits_s)
        self.figures["median_acknowledgement_s"] = round(median(waits_s or [0]), 3)
        longest_s = self.figures["longest_acknowledgement_s"]
        self.check(waits_s, "no acknowledgement got through")
        self.check(longest_s < MAX_ACKNOWLEDGEMENT_S, f"an acknowledgement waited {longest_s} s")

    async def _acknowledge(self, consumer: Consumer) -> None:
        longest_s = 0.0
        while True:
            began_s = time.monotonic()
            try:
                await consumer.acknowledge(await consumer.receive())
                self._acknowledged_s.append(time.monotonic() - began_s)
            except MagnetarError as error:
                self.failures.append(f"an acknowledgement failed: {error!r}")
            finally:
                longest_s = max(longest_s, time.monotonic() - began_s)
                self.figures["longest_acknowledgement_s"] = round(longest_s, 3)
            await asyncio.sleep(ACKNOWLEDGEMENT_PAUSE_S)

    async def _round_trip_ms(self) -> float:
        """Return a new client's median time to publish, receive and acknowledge on a new topic."""
        topic = f"round-trips-{time.time_ns()}"
        times_s = []
        async with connected(self.cluster) as client:
            consumer = await client.subscribe(topic, "bench")
            producer = await client.create_producer(topic)
            for _ in range(ROUND_TRIPS):
                began_s = time.monotonic()
                await producer.send(b"x")
                await consumer.acknowledge(await consumer.receive())
                times_s.append(time.monotonic() - began_s)
        return round(median(times_s) * 1_000, 1)

    async def check_recovery(self) -> None:
        progress("waiting for normal service")
        before_ms = self.figures["round_trip_before_ms"]
        normal_ms = max(before_ms * NORMAL_SLOWDOWN, NORMAL_ROUND_TRIP_MS)
        began_s = time.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(RECOVERY_LIMIT_S):
                while True:
                    with suppress(MagnetarError):
                        self.figures["round_trip_after_ms"] = await self._round_trip_ms()
                        if self.figures["round_trip_after_ms"] <= normal_ms:
                            self.figures["recovery_s"] = round(time.monotonic() - began_s, 1)
                            return
                    await asyncio.sleep(1)
        self.failures.append(f"the broker did not serve normally within {RECOVERY_LIMIT_S} s")

    async def read_back(self, confirmed: Mapping[str, Iterable[int]]) -> None:
        progress("reading the confirmed messages back")
        async with connected(self.cluster) as client:
            lost = await count_lost(client, confirmed)
        self.figures["lost"] = lost
        self.check(not lost, f"{lost} confirmed messages are lost")


def _disk_bytes(folder: Path) -> int:
    size_bytes = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):
            size_bytes += file.stat().st_blocks * 512
    return size_bytes
