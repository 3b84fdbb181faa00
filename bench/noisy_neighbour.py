"""A benchmark of one tenant's publish latency beside a tenant that exceeds its rate limit."""

import asyncio
import statistics
from typing import Final

from bench.children import read_figures
from bench.magnetar_rows import in_loop, next_number, start_load
from bench.percentiles import Figures
from magnetar import Client
from server.local.process_cluster import ProcessCluster

RATE: Final = 1_000
"""The quiet tenant's rate and the noisy tenant's limit, in messages of 1 KB per second."""
PAIRS: Final = 5
SECONDS: Final = 12
NOISE_LIMIT_S: Final = 600
THROTTLED_WITHIN_S: Final = 30


async def _topics(cluster: ProcessCluster) -> tuple[str, str]:
    """Create two tenants and return a topic of each, both with the same owner."""
    quiet, noisy = f"quiet-{next_number()}", f"noisy-{next_number()}"
    async with Client(cluster.service_url) as client:
        for tenant in (quiet, noisy):
            await client.admin.tenants.create(tenant)
            await client.admin.namespaces.create(f"{tenant}/n")
        await client.admin.policies.set({"publish_rate_messages": RATE}, namespace=f"{noisy}/n")
    owner = await cluster.owner_of(f"{quiet}/n/t")
    while await cluster.owner_of(topic := f"{noisy}/n/t{next_number()}") != owner:
        pass
    return f"{quiet}/n/t", topic


async def _stored_when_throttled(url: str, topic: str) -> tuple[int, float]:
    """Wait until the producer is throttled, and return the stored messages and the time."""
    async with Client(url) as client, asyncio.timeout(THROTTLED_WITHIN_S):
        while not (stats := await client.admin.topics.stats(topic)).blocked:
            await asyncio.sleep(0.1)
        return stats.incoming.messages, asyncio.get_running_loop().time()


def noisy_neighbour(cluster: ProcessCluster, quick: bool) -> Figures:
    """Alternate runs without and with the noisy tenant. Each producer is a process."""
    url, (quiet, noisy) = cluster.service_url, in_loop(_topics(cluster))

    def paced(topic: str, rate: int, seconds: int) -> list[str]:
        return ["paced", url, topic, "--rate", str(rate), "--seconds", str(seconds)]

    def p99_ms() -> float:
        producer = start_load(cluster, "quiet", *paced(quiet, RATE, 3 if quick else SECONDS))
        return read_figures(producer)["p99_ms"]

    alone, beside, noisy_per_s = [], [], []
    for _ in range(1 if quick else PAIRS):
        alone.append(p99_ms())
        noise = start_load(cluster, "noisy", *paced(noisy, 10 * RATE, NOISE_LIMIT_S))
        try:
            before, began_s = in_loop(_stored_when_throttled(url, noisy))
            beside.append(p99_ms())
            after, ended_s = in_loop(_stored_when_throttled(url, noisy))
        finally:
            noise.kill()
        noisy_per_s.append((after - before) / (ended_s - began_s))
    alone_ms, beside_ms = statistics.median(alone), statistics.median(beside)
    ratios = [round(one / other, 2) for one, other in zip(beside, alone, strict=True)]
    return {
        "p99_ratio": round(beside_ms / alone_ms, 3),
        "p99_alone_ms": alone_ms,
        "p99_beside_ms": beside_ms,
        "lowest_pair_ratio": min(ratios),
        "highest_pair_ratio": max(ratios),
        "noisy_per_s": round(statistics.median(noisy_per_s)),
    }
