"""A producer or consumer process of Magnetar's SDK, with its default settings.

A message begins with the monotonic time of its send, from which a consumer computes its latency.
"""

import argparse
import asyncio
import gc
import os
import time
from array import array
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import cycle, islice, product
from pathlib import Path
from typing import Any, Final

import uvloop

from bench.peers.counters import Counter, Phase, State, open_counters, write_latencies
from bench.peers.workloads import KEYS, SUBSCRIPTION, WORKLOADS, Workload
from magnetar import Client, Consumer, ConsumerType, InitialPosition, Ticket

OPENED_TOGETHER: Final = 20
RECEIVED_TOGETHER: Final = 500
POLL_S: Final = 0.002
CONFIRM_LIMIT_S: Final = 30.0
TIME_BYTES: Final = 8


class Load:
    """Sends messages in slots. Each unconfirmed message occupies one slot of the window."""

    def __init__(
        self, workload: Workload, counters: memoryview, sends: Sequence[Callable[..., Ticket]]
    ) -> None:
        self._workload = workload
        self._counters = counters
        self._sends = sends
        self._free = deque(range(workload.window))
        self._sent_ns = [0] * workload.window
        self._callbacks = [partial(self._on_done, slot) for slot in self._free]
        self._confirmed = 0
        self._has_confirmed = asyncio.Event()
        self._is_timed = False
        self._errors: list[Exception] = []
        self.latencies_ns = array("q")

    def _on_done(self, slot: int, ticket: Ticket) -> None:
        if (error := ticket.error) is not None:
            self._errors.append(error)
        elif self._is_timed:
            self.latencies_ns.append(time.monotonic_ns() - self._sent_ns[slot])
        self._free.append(slot)
        self._confirmed += 1
        self._has_confirmed.set()

    async def run(self) -> None:
        workload = self._workload
        counters = self._counters
        keys = cycle([f"key-{key}" for key in range(KEYS)] if workload.has_keys else [None])
        payload = os.urandom(workload.size_bytes)
        due_s = time.monotonic()
        while (phase := counters[Counter.PHASE]) < Phase.STOPPING and not self._errors:
            self._is_timed = phase == Phase.MEASURING and workload.has_latencies
            counters[Counter.CONFIRMED] = self._confirmed
            if self._is_far_ahead():
                await asyncio.sleep(POLL_S)
            elif workload.rate:
                count = min(len(self._free), int((time.monotonic() - due_s) * workload.rate + 1))
                due_s += count / workload.rate
                self._send(count, payload, keys)
                # uvloop would spin for a shorter time.
                await asyncio.sleep(max(due_s - time.monotonic(), 0.001))
            else:
                self._send(len(self._free), payload, keys)
                await self._until_confirmed()
        self._is_timed = False
        async with asyncio.timeout(CONFIRM_LIMIT_S):
            while len(self._free) < workload.window:
                await self._until_confirmed()
        if self._errors:
            raise RuntimeError(f"messages were not confirmed: {self._errors[0]}")
        counters[Counter.CONFIRMED] = self._confirmed

    def _is_far_ahead(self) -> bool:
        workload = self._workload
        if workload.drained or not workload.subscriptions:
            return False
        consumed = self._counters[Counter.CONSUMED] // workload.subscriptions
        return self._confirmed - consumed > workload.max_unconsumed

    def _send(self, count: int, payload: bytes, keys: Iterator[str | None]) -> None:
        for _ in range(count):
            slot = self._free.popleft()
            self._sent_ns[slot] = now_ns = time.monotonic_ns()
            if self._workload.rate:
                payload = now_ns.to_bytes(TIME_BYTES, "big") + payload[TIME_BYTES:]
            ticket = self._sends[slot % len(self._sends)](payload, partition_key=next(keys))
            ticket.add_done_callback(self._callbacks[slot])

    async def _until_confirmed(self) -> None:
        await self._has_confirmed.wait()
        self._has_confirmed.clear()


async def produce(
    client: Client, topic: str, workload: Workload, counters: memoryview
) -> array[int]:
    # With default settings, the SDK forms a batch only while an earlier one is in flight.
    is_batching = workload.has_batches or workload.has_latencies
    names = islice(cycle(workload.topic_names(topic)), workload.producers)
    producers = []
    while some := [*islice(names, OPENED_TOGETHER)]:
        opening = (client.create_producer(one, batching_enabled=is_batching) for one in some)
        producers += await asyncio.gather(*opening)
    load = Load(workload, counters, [producer.send for producer in producers])
    counters[Counter.PRODUCER] = State.READY
    await load.run()
    return load.latencies_ns


async def consume(
    client: Client, topic: str, workload: Workload, counters: memoryview
) -> array[int]:
    latencies_ns = array("q")

    async def receive(consumer: Consumer[Any]) -> None:
        while True:
            messages = await consumer.receive_many(RECEIVED_TOGETHER)
            size_bytes = sum([len(message.data) for message in messages])
            if size_bytes != len(messages) * workload.size_bytes:
                raise RuntimeError(f"{len(messages)} messages have {size_bytes} bytes")
            if workload.rate and counters[Counter.PHASE] == Phase.MEASURING:
                now_ns = time.monotonic_ns()
                for message in messages:
                    latencies_ns.append(now_ns - int.from_bytes(message.data[:TIME_BYTES], "big"))
            counters[Counter.CONSUMED] += len(messages)
            if workload.acknowledges_each:
                for message in messages:
                    consumer.acknowledge(message)
            else:
                consumer.acknowledge_cumulative(messages[-1])

    shared = ConsumerType.KeyShared if workload.keeps_key_order else ConsumerType.Shared
    kind = shared if workload.consumers > 1 else ConsumerType.Exclusive
    numbers = [*range(workload.subscriptions)] * workload.consumers
    async with asyncio.TaskGroup() as group:
        tasks = []
        for name, number in product(workload.topic_names(topic), numbers):
            consumer = await client.subscribe(
                name,
                f"{SUBSCRIPTION}-{number}" if number else SUBSCRIPTION,
                consumer_type=kind,
                initial_position=InitialPosition.Earliest,
            )
            tasks.append(group.create_task(receive(consumer)))
        counters[Counter.CONSUMER] = State.READY
        while counters[Counter.PHASE] != Phase.ENDED:
            await asyncio.sleep(0.1)
        for task in tasks:
            task.cancel()
    return latencies_ns


async def _run(arguments: argparse.Namespace) -> None:
    counters = open_counters(arguments.counters)
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    work = produce if arguments.role == "producer" else consume
    client = Client(arguments.address)
    latencies_ns = await work(client, arguments.topic, WORKLOADS[arguments.workload], counters)
    write_latencies(arguments.counters, arguments.role, latencies_ns)
    counters[Counter[arguments.role.upper()]] = State.DONE
    os._exit(0)  # gRPC's threads need no orderly end


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.peers.clients.sdk", description=__doc__)
    parser.add_argument("role", choices=["producer", "consumer"])
    for name in ("address", "topic", "workload"):
        parser.add_argument(name)
    parser.add_argument("counters", type=Path)
    uvloop.run(_run(parser.parse_args()))


if __name__ == "__main__":
    main()
