"""Consuming with one protocol what another has published. The plain path uses only one."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from bench.features import amqp, kafka, pulsar, sdk_receiving, sdk_sending
from bench.features.trial import Row, Trial
from magnetar import CompressionType


def _drain_with_sdk(trial: Trial, count: int) -> None:
    async def run() -> None:
        async with trial.client() as client:
            with trial.timed():
                consumer = await client.subscribe(trial.topic, **sdk_receiving.FROM_START)
                await sdk_receiving.drain(trial, consumer, count)

    asyncio.run(run())


STORES: Final[dict[str, Callable[[Trial, int], None]]] = {
    "sdk": partial(sdk_sending.store, each=sdk_sending.keyed),
    "sdk-zstd": partial(sdk_sending.store, compression_type=CompressionType.ZSTD),
    "kafka": kafka.store,
    "kafka-zstd": partial(kafka.store, codec="zstd"),
    "pulsar": pulsar.store,
    "amqp": amqp.store,
}
DRAINS: Final[dict[str, Callable[[Trial, int], None]]] = {
    "sdk": _drain_with_sdk,
    "kafka": kafka.drain,
    "pulsar": pulsar.drain,
    "amqp": amqp.drain,
}
SOURCES: Final = {
    "sdk": ("kafka", "pulsar", "amqp"),
    "kafka": ("kafka", "sdk", "sdk-zstd", "pulsar", "amqp"),
    "pulsar": ("pulsar", "sdk", "kafka-zstd"),
    "amqp": ("sdk", "kafka"),
}


def _row(source: str, sink: str) -> Row:
    def run(trial: Trial) -> None:
        count = 8_000 if "amqp" in (source, sink) else 25_000
        if sink == "amqp":
            amqp.open_queue(trial)
        STORES[source](trial, count)
        DRAINS[sink](trial, count)

    plain = sdk_receiving.RECEIVE if sink == "sdk" else f"{sink}-to-{sink}"
    return Row(f"{source}-to-{sink}", None if source == sink else plain, run)


ROWS: Final = tuple(_row(source, sink) for sink, sources in SOURCES.items() for source in sources)
