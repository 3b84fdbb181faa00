"""The clients of `bench.elastic`: numbered messages of 1 KB on topics of unequal load.

`python -m bench.elastic_load produce|consume URL PREFIX [RATE]` prints its figures as JSON. The
producers stop at SIGTERM, and the consumers at the producers' last messages.
"""

import asyncio
import gc
import json
import os
import signal
import sys
import time
from collections import Counter
from functools import partial
from random import Random
from typing import Final

from bench.magnetar_rows import in_loop
from bench.percentiles import Figures, latencies_ms
from magnetar import Client, Consumer, Producer, Ticket

WEIGHTS: Final = (1, 2, 3) * 4
"""Each topic's share of the load."""
BATCH_MESSAGES: Final = 120
"""A full batch is sent at any rate, so that half the messages also means half the batches."""
PROBE_INTERVAL_S: Final = 0.005
NUMBER_BYTES: Final = 8
PADDING: Final = os.urandom(1024 - NUMBER_BYTES)


def topics_of(prefix: str) -> dict[str, int]:
    return {f"{prefix}-{number}": weight for number, weight in enumerate(WEIGHTS)}


class Sender:
    """Publishes to one topic, and prints the time of the first receipt from each new broker.

    Latencies are measured from the intended send time.
    """

    def __init__(self, producer: Producer) -> None:
        self._producer = producer
        self._broker = ""
        self._unsettled = 0
        self.sent = 0
        self.errors = 0
        self.latencies_s: list[float] = []

    async def run(self, rate: float, stop: asyncio.Event) -> None:
        """Publish until `stop` is set. A rate of 0 means as fast as possible."""
        pause_s = BATCH_MESSAGES / rate if rate else 0
        due_s = time.monotonic() + Random(self._producer.topic).uniform(0, pause_s)
        while not stop.is_set():
            await asyncio.sleep(max(due_s - time.monotonic(), 0))
            await self._send(BATCH_MESSAGES, due_s)
            due_s += pause_s
        self._producer.send(self.sent.to_bytes(NUMBER_BYTES))
        await self._producer.flush()

    async def probe(self) -> None:
        """Send one message after a move, so that the measured gap does not depend on the rate."""
        if not self._unsettled and self._broker != self._connected_to():
            await self._send(1, time.monotonic())

    async def _send(self, count: int, due_s: float) -> None:
        numbers = range(self.sent, self.sent + count)
        self.sent += count
        self._unsettled += 1
        tickets = await self._producer.send_many(
            [number.to_bytes(NUMBER_BYTES) + PADDING for number in numbers]
        )
        next(iter(tickets)).add_done_callback(partial(self._settled, due_s))

    def _connected_to(self) -> str | None:
        stream = self._producer._stream
        return None if stream is None else stream.address

    def _settled(self, due_s: float, ticket: Ticket) -> None:
        self._unsettled -= 1
        self.errors += ticket.error is not None
        self.latencies_s.append(time.monotonic() - due_s)
        if (broker := self._connected_to()) and broker != self._broker:
            if self._broker:
                print("resumed", self._producer.topic, time.time())
            self._broker = broker


async def produce(client: Client, prefix: str, rate: str) -> Figures:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    senders = []
    for topic in topics_of(prefix):
        producer = await client.create_producer(topic, max_pending_bytes=2 << 20)
        assert isinstance(producer, Producer)
        senders.append(Sender(producer))
    print("ready", flush=True)
    began_s = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for sender, weight in zip(senders, WEIGHTS, strict=True):
            group.create_task(sender.run(float(rate) * weight / sum(WEIGHTS), stop))
        while not stop.is_set():
            for sender in senders:
                await sender.probe()
            await asyncio.sleep(PROBE_INTERVAL_S)
    return {
        "began_s": began_s,
        "messages": sum(one.sent for one in senders),
        "errors": sum(one.errors for one in senders),
        **latencies_ms([latency_s for one in senders for latency_s in one.latencies_s]),
    }


async def check(consumer: Consumer, faults: Counter[str]) -> None:
    """Count missing, repeated and reordered messages, up to the final one without padding."""
    expected, missing, ended = 0, set[int](), False
    while not ended:
        for message in await consumer.receive_many(10_000):
            data = message.data
            number, ended = int.from_bytes(data[:NUMBER_BYTES]), len(data) == NUMBER_BYTES
            if number != expected:
                if number < expected:
                    faults["out_of_order" if number in missing else "repeated"] += 1
                missing.update(range(expected, number))
                missing.discard(number)
            if number >= expected:
                expected = number + 1
            consumer.acknowledge(message)
    faults["missing"] += len(missing)


async def consume(client: Client, prefix: str) -> Figures:
    faults = Counter(missing=0, repeated=0, out_of_order=0)
    consumers = [await client.subscribe(topic, "bench") for topic in topics_of(prefix)]
    print("ready", flush=True)
    await asyncio.gather(*(check(consumer, faults) for consumer in consumers))
    return {**faults, "ended_s": time.monotonic()}


async def _run(role: str, url: str, *arguments: str) -> Figures:
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    async with Client(url) as client:
        if role == "produce":
            return await produce(client, *arguments)
        return await consume(client, *arguments)


if __name__ == "__main__":
    print(json.dumps(in_loop(_run(*sys.argv[1:]))), flush=True)
