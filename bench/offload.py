"""Measures offloading and a cold drain, and compares them with a drain from the bookies.

It runs three bookies and one broker. Other options are passed to the broker, for example
`--object-store-endpoint` or `--set offload.cache_bytes=...`. The status is 1 if a target is missed.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

from bench import report
from bench.children import read_figures
from bench.load import Paced
from bench.magnetar_rows import in_loop, start_load
from bench.percentiles import Figures, latencies_ms
from bench.usage import peak_mb, processor_s
from bookie.limits import BookieLimits
from magnetar import Client
from server.local.process_cluster import ProcessCluster

GB: Final = 10**9
TOPIC: Final = "offloaded"
MESSAGE_BYTES: Final = 10_000
"""With smaller messages, the consumer's process would limit both drains."""
OTHER_RATE: Final = 500
OTHER_BYTES: Final = 100
RATE_BYTES: Final = 256 << 20
"""Four times the default of `offload.rate_bytes`, which shortens the run and adds load."""
MIN_FILES: Final = 16
"""A bookie frees whole log files, so a small run needs smaller ones."""
IDLE_S: Final = 5.0
POLL_S: Final = 0.2
LIMIT_S: Final = 1_800.0
GARBAGE_LIMIT_S: Final = 120.0
MAX_DISK_RATIO: Final = 0.1


class Target(NamedTuple):
    """A ratio of two figures, and its limit."""

    name: str
    ratio: float
    limit: float
    is_minimum: bool = False

    @property
    def is_met(self) -> bool:
        return self.ratio >= self.limit if self.is_minimum else self.ratio < self.limit

    def __str__(self) -> str:
        limit = f"{'at least' if self.is_minimum else 'under'} {self.limit:g}"
        return f"{self.name}: {self.ratio:.2f} ({limit}): {'met' if self.is_met else 'MISSED'}"


def targets(phases: dict[str, Figures]) -> list[Target]:
    """Return the targets, with the ratios that these figures have."""
    disk, warm = phases["bookies"], phases["warm"]
    rate = phases["cold"]["mb_per_s"] / warm["mb_per_s"]
    return [
        Target(
            "bookies' disks, after / before", disk["after_mb"] / disk["before_mb"], MAX_DISK_RATIO
        ),
        Target("rate, cold / warm", rate, 0.5, is_minimum=True),
        *(
            Target(f"{title}, {phase} / warm", phases[phase][name] / warm[name], 1.5)
            for name, title in (("peak_mb", "broker's memory"), ("p99_ms", "other topic's p99"))
            for phase in ("offload", "cold")
        ),
    ]


class Run:
    """One topic, which is filled, drained, offloaded and drained again."""

    def __init__(self, cluster: ProcessCluster, messages: int) -> None:
        self._cluster, self._url, self._messages = cluster, cluster.service_url, messages
        (self._broker,) = cluster.broker_names
        self._mb = messages * MESSAGE_BYTES / 1e6
        self.phases: dict[str, Figures] = {}

    async def run(self) -> None:
        """Fill in `phases`, and print each."""
        policies = {
            "retention_minutes": -1,
            "backlog_quota_bytes": -1,
            "offload_deletion_lag_ms": 0,
        }
        async with Client(self._url) as client:
            await client.admin.topics.create(TOPIC)
            await client.admin.policies.set(policies, topic=TOPIC)
        self._note("fill", await self._load("saturate", "--size", str(MESSAGE_BYTES)))
        await self._measure("idle", self._idle)
        await self._measure("warm", self._drain)
        before_mb = self._bookies_mb()
        await self._measure("offload", self._offload)
        began_s = time.monotonic()
        while (after_mb := self._bookies_mb()) >= before_mb * MAX_DISK_RATIO:
            if time.monotonic() - began_s > GARBAGE_LIMIT_S:
                break
            await asyncio.sleep(POLL_S)
        waited_s = round(time.monotonic() - began_s, 1)
        await self._measure("cold", self._drain)
        after_mb = self._bookies_mb()
        self._note("bookies", {"before_mb": before_mb, "after_mb": after_mb, "waited_s": waited_s})

    def _note(self, phase: str, figures: Figures) -> None:
        figures.pop("began_s", None)
        self.phases[phase] = figures
        print(f"{phase:8}", *(f"{name}={value:g}" for name, value in figures.items()), flush=True)

    async def _measure(self, phase: str, work: Callable[[Client], Awaitable[Figures]]) -> None:
        """Do the work at a new broker process, while another topic gets messages."""
        await asyncio.to_thread(self._cluster.restart, self._broker)
        pid, latencies_s = self._cluster.children[self._broker].pid, list[float]()
        async with Client(self._url) as client, await client.create_producer("other") as producer:
            await client.admin.topics.stats(TOPIC)
            await producer.send(b"opens the ledger")
            cpu_s, task = processor_s(pid), asyncio.ensure_future(work(client))
            async with asyncio.timeout(LIMIT_S):
                while not task.done():
                    await (load := Paced(producer, OTHER_RATE, OTHER_BYTES)).run(POLL_S)
                    if load.errors:
                        raise ValueError(f"{load.errors} messages of the other topic failed")
                    latencies_s += load.latencies_s
            broker = {"broker_cpu_s": round(processor_s(pid) - cpu_s, 1), "peak_mb": peak_mb(pid)}
            self._note(phase, task.result() | broker | latencies_ms(latencies_s))

    async def _load(self, role: str, *options: str) -> Figures:
        count = ("--count", str(self._messages))
        child = start_load(self._cluster, role, role, self._url, TOPIC, *count, *options)
        try:
            return await asyncio.to_thread(read_figures, child, LIMIT_S)
        finally:
            child.kill()

    async def _idle(self, _client: Client) -> Figures:
        await asyncio.sleep(IDLE_S)
        return {}

    async def _drain(self, client: Client) -> Figures:
        figures = await self._load("consume")
        await client.admin.subscriptions.delete(TOPIC, "bench")
        if abs(figures["consumed_mb"] - self._mb) > 0.1:
            raise ValueError(f"consumed {figures['consumed_mb']} MB instead of {self._mb}")
        return {"mb_per_s": round(self._mb / (figures["ended_s"] - figures["began_s"]), 1)}

    async def _offload(self, client: Client) -> Figures:
        began_s = time.monotonic()
        await client.admin.topics.offload(TOPIC)
        while True:
            stats = (await client.admin.topics.stats(TOPIC)).offload
            assert stats is not None
            if stats.last_error:
                raise ValueError(f"offloading failed: {stats.last_error}")
            if stats.store_only_bytes and not (stats.bookies_only_bytes or stats.both_tiers_bytes):
                return {"mb_per_s": round(self._mb / (time.monotonic() - began_s), 1)}
            await asyncio.sleep(POLL_S)

    def _bookies_mb(self) -> float:
        """Return the disk space that all files of the bookies take."""
        size_bytes = 0
        for bookie in self._cluster.bookie_names:
            for path in (self._cluster.directory / bookie).rglob("*"):
                with suppress(FileNotFoundError):
                    size_bytes += path.stat().st_blocks * 512
        return round(size_bytes / 1e6)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.offload", description=__doc__, allow_abbrev=False
    )
    parser.add_argument("--gigabytes", type=float, default=5.0, help="size of the topic")
    parser.add_argument(
        "--object-store",
        default="",
        help="a folder or s3://BUCKET/PREFIX, which keeps the objects; by default a temporary one",
    )
    parser.add_argument("--json", type=Path, help="file to write the figures to")
    arguments, broker_options = parser.parse_known_args()
    size_bytes = int(arguments.gigabytes * GB)
    file_bytes = max(min(BookieLimits().file_bytes, size_bytes // MIN_FILES), 1 << 20)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-bench-")))
        (folder / "objects").mkdir()
        store = arguments.object_store or str(folder / "objects")
        cluster = ProcessCluster(
            folder / "cluster",
            brokers=1,
            bookie_options=(
                "--set",
                f"internal.file_bytes={file_bytes}",
                "--set",
                "internal.gc_interval_s=2",
            ),
            broker_options=(
                "--object-store",
                store,
                "--set",
                f"offload.rate_bytes={RATE_BYTES}",
                *broker_options,
            ),
        )
        run = Run(stack.enter_context(cluster), size_bytes // MESSAGE_BYTES)
        in_loop(run.run())
    print(*(found := targets(run.phases)), sep="\n")
    if arguments.json:
        about = {"machine": report.machine(), "gigabytes": arguments.gigabytes}
        ratios = {one.name: round(one.ratio, 3) for one in found}
        text = json.dumps({**about, "phases": run.phases, "ratios": ratios}, indent=1)
        arguments.json.write_text(text + "\n")
    return 0 if all(one.is_met for one in found) else 1


if __name__ == "__main__":
    sys.exit(main())
