"""A benchmark of the time that a bookie with a wiped disk needs to get a gigabyte back."""

import asyncio
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.magnetar_rows import in_loop
from bench.percentiles import Figures
from magnetar import Client
from server.local.commands import magnetar, tree_environment
from server.local.process_cluster import ProcessCluster

MESSAGE_BYTES: Final = 100_000
AT_ONCE: Final = 100
GB: Final = 10**9
LIMIT_S: Final = 600
RATES: Final = {"default": (), "unthrottled": ("--set", f"repair.rate_bytes={64 << 30}")}


def repair(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure from the bookie's readiness to the end of its limbo, then run `fsck`."""
    size_bytes = GB // 20 if quick else GB
    with (
        tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder,
        ProcessCluster(
            Path(folder), brokers=1, bookie_options=("--set", "repair.check_interval_s=0.2")
        ) as cluster,
    ):
        in_loop(_fill(cluster.service_url, size_bytes))
        figures: Figures = {
            f"{rate}_s_per_gb": round(_refill_s(cluster, bookie, *options) * GB / size_bytes, 1)
            for bookie, (rate, options) in zip(cluster.bookie_names, RATES.items(), strict=False)
        }
        checked = subprocess.run(
            magnetar("fsck", "--metadata", cluster.metadata_url),
            env={**os.environ, **tree_environment()},
            timeout=LIMIT_S,
            check=False,
        )
        return {**figures, "fsck_status": checked.returncode}


async def _fill(url: str, size_bytes: int) -> None:
    payload = os.urandom(MESSAGE_BYTES)
    async with Client(url) as client:
        await (await client.subscribe("repaired", "keeps")).close()
        producer = await client.create_producer("repaired")
        for _ in range(size_bytes // MESSAGE_BYTES // AT_ONCE):
            await asyncio.gather(*(producer.send(payload) for _ in range(AT_ONCE)))
        await producer.close()
        await client.admin.topics.unload("repaired")


def _refill_s(cluster: ProcessCluster, bookie: str, *options: str) -> float:
    cluster.kill(bookie)
    shutil.rmtree(cluster.directory / bookie)
    cluster.restart(bookie, "--accept-loss", *options)
    began_s = time.monotonic()
    while "its limbo has ended" not in (cluster.directory / f"{bookie}.log").read_text():
        if time.monotonic() - began_s > LIMIT_S:
            raise ValueError(f"{bookie} was not repaired within {LIMIT_S} s")
        time.sleep(0.05)
    return time.monotonic() - began_s
