"""The part `automatic` of `bench.scale_out`: one keyed topic finds its number of partitions.

The load rises, falls, and rises again. The leader is killed during the last resize. A rate counts
the messages that the consumer has received, and the consumer checks the order of every key.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from itertools import cycle
from typing import Any, Final

from bench.limited.cluster import LimitedCluster
from bench.limited.load import TICK_S, connected, in_background, number_of, numbered
from bench.limited.results import progress
from bench.percentiles import Figures
from magnetar import Client
from magnetar.runtime.clock import SystemClock
from metadata.open import open_store
from metadata.operations import OperationKind, OperationRepository
from serverlib.runtime.tcp import TcpNetwork

TOPIC: Final = "orders"
BROKERS: Final = 4
CORES: Final = 0.05
SHRINK_DELAY_S: Final = 45
BROKER_OPTIONS: Final = ("--set", f"balance.shrink_delay_s={SHRINK_DELAY_S}")
"""The only setting that differs from its default, which is an hour."""
KEYS: Final = 1_000
BATCH_MESSAGES: Final = 120
PENDING_MESSAGES: Final = 96 * BATCH_MESSAGES
QUIET_PAUSE_S: Final = 2.0
SAMPLE_S: Final = 5
MEASURED_SAMPLES: Final = 3
STEP_LIMIT_S: Final = 300
COLOURS: Final = ("#f3f4f6", "#ede9fe")
WIDTH: Final = 720
PLOT_WIDTH: Final = 600
PLOT_HEIGHT: Final = 180
AXIS_Y: Final = 240


class KeyedLoad:
    """Each key has its own numbers. The producer stays `PENDING_MESSAGES` ahead of the consumer."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._sent = Counter[str]()
        self._next = Counter[str]()
        self._has_received = asyncio.Event()
        self.pause_s = 0.0
        self.is_stopping = False
        self.sent = self.received = self.repeated = self.out_of_order = 0

    async def produce(self) -> None:
        producer = await self._client.create_producer(TOPIC, batching_max_messages=BATCH_MESSAGES)
        for key in cycle(f"customer-{number}" for number in range(KEYS)):
            while self.sent - self.received >= PENDING_MESSAGES:
                self._has_received.clear()
                await self._has_received.wait()
            if self.is_stopping:
                break
            numbers = range(self._sent[key], self._sent[key] + BATCH_MESSAGES)
            await producer.send_many([*map(numbered, numbers)], partition_key=key)
            self._sent[key] = numbers.stop
            self.sent += BATCH_MESSAGES
            await asyncio.sleep(self.pause_s)
        await producer.close()  # raises an error if a send has failed

    async def consume(self) -> None:
        consumer = await self._client.subscribe(TOPIC, "bench")
        while True:
            messages = await consumer.receive_many(10_000)
            for message in messages:
                key = message.partition_key or ""
                number = number_of(message.data)
                if number < self._next[key]:
                    self.repeated += 1
                    continue
                self.out_of_order += number > self._next[key]
                self._next[key] = number + 1
                self.received += 1
            consumer.acknowledge_many(messages)
            self._has_received.set()


class _Run:
    def __init__(self, cluster: LimitedCluster, client: Client) -> None:
        self._cluster = cluster
        self._client = client
        self._began_s = time.monotonic()
        self.load = KeyedLoad(client)
        self.samples: list[Figures] = []
        self.notes: dict[str, float] = {}

    def note(self, text: str) -> None:
        progress(text)
        self.notes[text] = round(time.monotonic() - self._began_s)

    async def sample_forever(self) -> None:
        before_s = self._began_s
        before = 0
        while True:
            await asyncio.sleep(SAMPLE_S)
            partitions = (await self._client.admin.topics.get(TOPIC)).partitions
            now_s = time.monotonic()
            rate = round((self.load.received - before) / (now_s - before_s))
            before_s = now_s
            before = self.load.received
            at_s = round(now_s - self._began_s)
            self.samples.append({"at_s": at_s, "received_per_s": rate, "partitions": partitions})
            progress(f"{at_s:4} s: {rate:7,} messages/s, {partitions} partitions")

    async def until(self, holds: Callable[[], object]) -> None:
        async with asyncio.timeout(STEP_LIMIT_S):
            while not holds():
                await asyncio.sleep(10 * TICK_S)

    async def until_partitions(self, holds: Callable[[float], bool]) -> None:
        await self.until(lambda: self.samples and holds(self.samples[-1]["partitions"]))

    async def rate(self, *, skipped_samples: int) -> int:
        """Return the mean rate of the next samples."""
        end = len(self.samples) + skipped_samples + MEASURED_SAMPLES
        await self.until(lambda: len(self.samples) >= end)
        measured = self.samples[end - MEASURED_SAMPLES : end]
        return round(sum(one["received_per_s"] for one in measured) / MEASURED_SAMPLES)

    async def kill_leader_during_resize(self) -> None:
        url = self._cluster.metadata_url
        session = await open_store(url, network=TcpNetwork(), clock=SystemClock())
        operations = OperationRepository(session)
        try:
            async with asyncio.timeout(STEP_LIMIT_S):
                while True:
                    for key in await operations.keys():
                        found = await operations.find(key)
                        if found and found.kind is OperationKind.RESIZE and found.targets:
                            self._cluster.kill(found.broker_id)
                            self.note("leader killed")
                            if await operations.find(key) is None:
                                raise RuntimeError("the resize had ended before the kill")
                            return
                    await asyncio.sleep(2 * TICK_S)
        finally:
            await session.close()


async def run(cluster: LimitedCluster, cores: float) -> dict[str, Any]:
    await asyncio.to_thread(cluster.add_brokers, BROKERS - 1)
    async with connected(cluster) as client:
        await client.admin.topics.create(TOPIC, partitions=1)
        await client.admin.subscriptions.create(TOPIC, "bench")
        await client.admin.policies.set({"auto_resize_partitions": "1-8"}, topic=TOPIC)
        cluster.limit_cpu(cluster.broker_names, cores)
        state = _Run(cluster, client)
        load = state.load
        background = (load.consume(), state.sample_forever(), cluster.recycle_page_cache())
        async with in_background(*background), asyncio.TaskGroup() as group:
            group.create_task(load.produce())
            first_per_s = await state.rate(skipped_samples=1)
            await state.until_partitions(lambda partitions: partitions > 1)
            grown_per_s = await state.rate(skipped_samples=2)
            measured_at_s = state.samples[-1]["at_s"]
            most = state.samples[-1]["partitions"]
            state.note("load falls")
            load.pause_s = QUIET_PAUSE_S
            await state.until_partitions(lambda partitions: partitions < most)
            fewest = state.samples[-1]["partitions"]
            state.note("load rises")
            load.pause_s = 0
            await state.kill_leader_during_resize()
            await state.until_partitions(lambda partitions: partitions > fewest)
            await state.rate(skipped_samples=4)
            load.is_stopping = True
            await state.until(lambda: load.received >= load.sent)
        events = (await client.admin.events.list()).events
    return {
        "cores": cores,
        "ratio": round(grown_per_s / first_per_s, 2),
        "first_per_s": first_per_s,
        "grown_per_s": grown_per_s,
        "measured_at_s": measured_at_s,
        "sent": load.sent,
        "lost": load.sent - load.received,
        "repeated": load.repeated,
        "out_of_order": load.out_of_order,
        "events": [one.text for one in reversed(events) if one.kind == "resize"],
        "notes": state.notes,
        "samples": state.samples,
    }


def chart(result: dict[str, Any]) -> str:
    """Return an SVG image of the rate and the partitions over time."""
    samples = result["samples"]
    x_scale = PLOT_WIDTH / samples[-1]["at_s"]
    top_per_s = max(one["received_per_s"] for one in samples)
    y_scale = PLOT_HEIGHT / top_per_s
    points = " ".join(
        f"{one['at_s'] * x_scale:.0f},{AXIS_Y - one['received_per_s'] * y_scale:.0f}"
        for one in samples
    )
    size = f'width="{WIDTH}" height="{AXIS_Y + 44}"'
    title = (
        f"Messages per second of one topic, on four brokers with {result['cores']} of a core each"
    )
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} style="font: 12px sans-serif" role="img">',
        f"<title>{title}</title>",
        f'<rect {size} fill="white"/>',
        f'<text x="8" y="18" font-size="14">{title}</text>',
        '<g transform="translate(70)">',
    ]
    changes = [
        one
        for before, one in zip([{}, *samples], samples, strict=False)
        if before.get("partitions") != one["partitions"]
    ]
    starts = [0, *((one["at_s"] - SAMPLE_S) * x_scale for one in changes[1:]), PLOT_WIDTH]
    for one, left, right, colour in zip(changes, starts, starts[1:], cycle(COLOURS), strict=False):
        count = one["partitions"]
        lines += [
            f'<rect x="{left:.0f}" y="30" width="{right - left:.0f}" height="{AXIS_Y - 30}"'
            f' fill="{colour}"/>',
            f'<text x="{(left + right) / 2:.0f}" y="46" text-anchor="middle">{count}'
            f" partition{'s' * (count > 1)}</text>",
        ]
    for text, at_s in result["notes"].items():
        x = round(at_s * x_scale)
        lines += [
            f'<path d="M{x} 56V{AXIS_Y + 24}" stroke="#9aa3ad" stroke-dasharray="4"/>',
            f'<text x="{x}" y="{AXIS_Y + 36}" text-anchor="middle">{text}</text>',
        ]
    for at_s in range(0, samples[-1]["at_s"], 60):
        x = round(at_s * x_scale)
        lines.append(
            f'<text x="{x}" y="{AXIS_Y + 16}" text-anchor="middle">{at_s // 60} min</text>'
        )
    for rate in (0, result["first_per_s"], result["grown_per_s"]):
        y = round(AXIS_Y - rate * y_scale)
        lines.append(f'<text x="-6" y="{y + 4}" text-anchor="end">{rate:,}</text>')
    lines += [
        f'<path d="M0 30V{AXIS_Y}H{PLOT_WIDTH}" fill="none" stroke="black"/>',
        f'<polyline points="{points}" fill="none" stroke="#5b3cc4" stroke-width="2"/>',
    ]
    return "\n".join([*lines, "</g>", "</svg>\n"])
