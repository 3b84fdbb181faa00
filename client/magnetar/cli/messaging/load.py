"""The load generator of `magnetar perf`, with one producer and one consumer.

The load is open-loop: messages are sent on a schedule, without waiting for earlier sends to finish.
Each payload starts with its intended send time. Publish latency and end-to-end latency are both
measured from that time, so they include any delay in the sender.
"""

from __future__ import annotations

import asyncio
import os
import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import accumulate
from typing import Any

from magnetar.client import Client
from magnetar.enums import InitialPosition
from magnetar.errors import MagnetarError, OperationTimeout, ProducerQueueFull
from magnetar.message import Message
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.ticket import Ticket, Tickets

STAMP_BYTES = 8
CHUNK_MESSAGES = 512
SAMPLED = 64
"""If the send rate is not fixed, the consumer records only one latency per this many messages.
"""
MAX_LATENCY_US = 600_000_000
EXACT_BITS = 11
"""Each latency is rounded to this many significant bits, which keeps the histogram small."""
PERCENTILES = (50, 90, 99, 99.9, 100)


class _Latencies:
    """A latency histogram in microseconds. Values are rounded up by less than 0.1%."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()

    def record(self, due_ns: int, now_ns: int) -> None:
        value_us = min(max((now_ns - due_ns) // 1000, 1), MAX_LATENCY_US)
        self._counts[value_us | ((1 << (value_us >> EXACT_BITS).bit_length()) - 1)] += 1

    def report(self) -> dict[str, float]:
        if not self._counts:
            return {}
        values_us = sorted(self._counts)
        totals = [*accumulate(self._counts[value_us] for value_us in values_us)]
        report = {}
        for percentile in PERCENTILES:
            rank = int(percentile * totals[-1] / 100 + 0.5)
            name = "max_ms" if percentile == 100 else f"p{percentile}_ms"
            report[name] = values_us[bisect_left(totals, rank)] / 1000
        return report


def _stamped(due_ns: int, filler: bytes) -> bytes:
    return due_ns.to_bytes(STAMP_BYTES, "little") + filler


class _Publisher:
    def __init__(self, producer: AnyProducer, rate: int, size: int, seconds: float) -> None:
        self._producer = producer
        self._rate, self._seconds = rate, seconds
        self._filler = os.urandom(max(size - STAMP_BYTES, 0))
        self._waiting: deque[tuple[int, Ticket | Tickets]] = deque()
        self._arrived = asyncio.Event()
        self._latencies = _Latencies()
        self.sent = 0

    async def run(self) -> dict[str, object]:
        settling = asyncio.create_task(self._settle())
        begun_ns = time.perf_counter_ns()
        await (self._paced(begun_ns) if self._rate else self._saturate(begun_ns))
        await self._producer.flush()
        elapsed_s = (time.perf_counter_ns() - begun_ns) / 1e9
        while self._waiting:
            await asyncio.sleep(0.001)
        settling.cancel()
        return {
            "messages": self.sent,
            "seconds": round(elapsed_s, 3),
            "messages_per_second": round(self.sent / elapsed_s),
            "megabytes_per_second": round(
                self.sent * (len(self._filler) + STAMP_BYTES) / elapsed_s / 1e6, 2
            ),
            "latency": self._latencies.report(),
        }

    async def _paced(self, begun_ns: int) -> None:
        total, interval_ns = int(self._rate * self._seconds), 1e9 / self._rate
        while self.sent < total:
            now_ns = time.perf_counter_ns()
            due = min(int((now_ns - begun_ns) / interval_ns) + 1, total)
            while self.sent < due:
                due_ns = begun_ns + int(self.sent * interval_ns)
                try:
                    ticket = self._producer.send(_stamped(due_ns, self._filler))
                except ProducerQueueFull:
                    await self._producer.ready()
                    continue
                self.sent += 1
                self._wait_for(due_ns, ticket)
            next_ns = begun_ns + int(self.sent * interval_ns)
            await asyncio.sleep(max(next_ns - time.perf_counter_ns(), 0) / 1e9)

    async def _saturate(self, begun_ns: int) -> None:
        end_ns = begun_ns + int(self._seconds * 1e9)
        messages = max(min(CHUNK_MESSAGES, (1 << 20) // (len(self._filler) + 1)), 1)
        while (now_ns := time.perf_counter_ns()) < end_ns:
            tickets = await self._producer.send_many([_stamped(now_ns, self._filler)] * messages)
            self.sent += messages
            self._wait_for(now_ns, tickets)
            await asyncio.sleep(0)

    def _wait_for(self, due_ns: int, ticket: Ticket | Tickets) -> None:
        self._waiting.append((due_ns, ticket))
        self._arrived.set()

    async def _settle(self) -> None:
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._waiting:
                due_ns, ticket = self._waiting[0]
                if not ticket.done():
                    await ticket
                self._latencies.record(due_ns, time.perf_counter_ns())
                self._waiting.popleft()


class _Receiver:
    """Counts received messages and records their latencies."""

    def __init__(self, every_latency: bool) -> None:
        self._step = 1 if every_latency else SAMPLED
        self._latencies = _Latencies()
        self.messages = 0
        self.bytes = 0
        self.first_ns = self.last_ns = 0

    def take(self, messages: list[Message]) -> None:
        now_ns = time.perf_counter_ns()
        self.first_ns, self.last_ns = self.first_ns or now_ns, now_ns
        self.messages += len(messages)
        self.bytes += sum([len(message.data) for message in messages])
        for message in messages[:: self._step]:
            due_ns = int.from_bytes(message.data[:STAMP_BYTES], "little")
            self._latencies.record(due_ns, now_ns)

    def report(self, latency: bool) -> dict[str, object]:
        elapsed_s = max((self.last_ns - self.first_ns) / 1e9, 1e-9)
        found: dict[str, object] = {
            "messages": self.messages,
            "seconds": round(elapsed_s, 3),
            "messages_per_second": round(self.messages / elapsed_s) if self.messages > 1 else 0,
            "megabytes_per_second": round(self.bytes / elapsed_s / 1e6, 2)
            if self.messages > 1
            else 0.0,
        }
        if latency:
            found["latency"] = self._latencies.report()
        return found


async def _read(client: Client, topic: str, seconds: float) -> dict[str, object]:
    receiver = _Receiver(every_latency=False)
    reader = await client.create_reader(topic, InitialPosition.Earliest)
    async with reader:
        end_s = time.perf_counter() + seconds
        while (left_s := end_s - time.perf_counter()) > 0:
            try:
                receiver.take(await reader.read_many(timeout_millis=int(left_s * 1000) + 1))
            except OperationTimeout:
                break
    return receiver.report(latency=False)


async def _publish(
    client: Client, topic: str, rate: int, size: int, seconds: float
) -> dict[str, object]:
    async with await client.create_producer(topic) as producer:
        return await _Publisher(producer, rate, size, seconds).run()


@asynccontextmanager
async def _receiving(
    client: Client, topic: str, subscription: str
) -> AsyncIterator[Callable[[], Awaitable[list[Message]]]]:
    """Receive with a reader, which neither keeps nor frees messages, or with a new subscription."""
    if not subscription:
        async with client.create_reader(topic, InitialPosition.Latest) as reader:
            yield reader.read_many
        return
    await client.admin.subscriptions.create(topic, subscription, InitialPosition.Latest)
    try:
        async with client.subscribe(topic, subscription) as consumer:

            async def receive() -> list[Message]:
                messages = await consumer.receive_many()
                consumer.acknowledge_many(messages)
                return messages

            yield receive
    finally:
        await client.admin.subscriptions.delete(topic, subscription, force=True)


async def _end_to_end(
    client: Client, topic: str, rate: int, size: int, seconds: float, subscription: str
) -> dict[str, object]:
    receiver = _Receiver(every_latency=rate > 0)
    async with (
        client.create_producer(topic) as producer,
        _receiving(client, topic, subscription) as receive_many,
    ):
        publisher = _Publisher(producer, rate, size, seconds)

        async def receive() -> None:
            while not publishing.done() or receiver.messages < publisher.sent:
                receiver.take(await receive_many())

        publishing = asyncio.create_task(publisher.run())
        receiving = asyncio.create_task(receive())
        try:
            published = await publishing
            if receiver.messages < publisher.sent:
                async with asyncio.timeout(max(seconds, 30)):
                    await receiving
        finally:
            receiving.cancel()
    return {"publish": published, "consume": receiver.report(latency=True)}


async def _run(
    url: str,
    topic: str,
    rate: int,
    size: int,
    seconds: float,
    publish: bool,
    consume: bool,
    subscription: str = "",
) -> dict[str, object]:
    async with Client(url) as client:
        if publish and consume:
            return await _end_to_end(client, topic, rate, size, seconds, subscription)
        if publish:
            return {"publish": await _publish(client, topic, rate, size, seconds)}
        return {"consume": await _read(client, topic, seconds)}


def run_load(
    url: str,
    topic: str,
    rate: int,
    size: int,
    seconds: float,
    publish: bool,
    consume: bool,
    subscription: str = "",
) -> dict[str, object]:
    """Run the load, and return its rates and latencies.

    If `rate` is 0, messages are sent as fast as possible. Raises MagnetarError if an operation
    fails or if some published messages are not received in time.
    """
    run: Any = asyncio.run
    try:
        import uvloop
    except ImportError:
        pass
    else:
        run = uvloop.run
    try:
        report: dict[str, object] = run(
            _run(
                url=url,
                topic=topic,
                rate=rate,
                size=size,
                seconds=seconds,
                publish=publish,
                consume=consume,
                subscription=subscription,
            )
        )
    except TimeoutError as error:
        raise MagnetarError("some published messages were not received in time") from error
    return report
