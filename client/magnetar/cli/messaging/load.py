"""The load generator of `magnetar perf`, with producers that take turns and one consumer.

The load is open-loop: messages are sent on a schedule, without waiting for earlier sends to finish.
Each payload starts with its intended send time. Publish latency and end-to-end latency are both
measured from that time, so they include any delay in the sender.
"""

import asyncio
import os
import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import accumulate, cycle
from typing import Any

from magnetar.cli.operating.progress import Progress
from magnetar.cli.printing import counted, note
from magnetar.client import Client
from magnetar.enums import InitialPosition
from magnetar.errors import MagnetarError, OperationTimeout, ProducerQueueFull, ResourceExists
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
PROGRESS_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The options of one run."""

    topic: str
    seconds: float
    rate: int = 0
    """The messages per second of all producers together. 0 means as many as possible."""
    size: int = 0
    producers: int = 1
    consume: bool = True
    subscription: str = ""
    temporary: bool = False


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


@dataclass(slots=True)
class _Sender:
    """A producer with its unconfirmed sends, so that it adds no latency to those of another."""

    producer: AnyProducer
    waiting: deque[tuple[int, Ticket | Tickets]] = field(default_factory=deque)
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    has_finished: bool = False
    """Whether no more sends will arrive."""


class _Publisher:
    def __init__(self, producers: list[AnyProducer], rate: int, size: int, seconds: float) -> None:
        self._senders = [_Sender(producer) for producer in producers]
        self._turns = cycle(self._senders)
        self._sender = next(self._turns)
        self._rate, self._seconds = rate, seconds
        self._filler = os.urandom(max(size - STAMP_BYTES, 0))
        self._latencies = _Latencies()
        self.sent = 0

    async def run(self) -> dict[str, object]:
        settling = [asyncio.create_task(self._settle(sender)) for sender in self._senders]
        begun_ns = time.perf_counter_ns()
        try:
            await (self._paced(begun_ns) if self._rate else self._saturate(begun_ns))
            for sender in self._senders:
                await sender.producer.flush()
            elapsed_s = (time.perf_counter_ns() - begun_ns) / 1e9
            for sender, task in zip(self._senders, settling, strict=True):
                sender.has_finished = True
                sender.arrived.set()
                await task  # raises the error of a message
        finally:
            await _stop(*settling)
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
                    ticket = self._sender.producer.send(_stamped(due_ns, self._filler))
                except ProducerQueueFull:
                    await self._sender.producer.ready()
                    continue
                self.sent += 1
                self._wait_for(due_ns, ticket)
            next_ns = begun_ns + int(self.sent * interval_ns)
            await asyncio.sleep(max(next_ns - time.perf_counter_ns(), 0) / 1e9)

    async def _saturate(self, begun_ns: int) -> None:
        end_ns = begun_ns + int(self._seconds * 1e9)
        messages = max(min(CHUNK_MESSAGES, (1 << 20) // (len(self._filler) + 1)), 1)
        while (now_ns := time.perf_counter_ns()) < end_ns:
            tickets = await self._sender.producer.send_many(
                [_stamped(now_ns, self._filler)] * messages
            )
            self.sent += messages
            self._wait_for(now_ns, tickets)
            await asyncio.sleep(0)

    def _wait_for(self, due_ns: int, ticket: Ticket | Tickets) -> None:
        """Note a send of the current producer, and turn to the next producer."""
        self._sender.waiting.append((due_ns, ticket))
        self._sender.arrived.set()
        self._sender = next(self._turns)

    async def _settle(self, sender: _Sender) -> None:
        while sender.waiting or not sender.has_finished:
            await sender.arrived.wait()
            sender.arrived.clear()
            while sender.waiting:
                due_ns, ticket = sender.waiting[0]
                if not ticket.done():
                    await ticket
                self._latencies.record(due_ns, time.perf_counter_ns())
                sender.waiting.popleft()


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
        report: dict[str, object] = {
            "messages": self.messages,
            "seconds": round(elapsed_s, 3),
            "messages_per_second": round(self.messages / elapsed_s) if self.messages > 1 else 0,
            "megabytes_per_second": round(self.bytes / elapsed_s / 1e6, 2)
            if self.messages > 1
            else 0.0,
        }
        if latency:
            report["latency"] = self._latencies.report()
        return report


@asynccontextmanager
async def _progress(describe: Callable[[], str]) -> AsyncIterator[None]:
    async def show() -> None:
        begun_s = time.perf_counter()
        with Progress() as progress:
            while True:
                await asyncio.sleep(PROGRESS_INTERVAL_S)
                progress.show(f"{time.perf_counter() - begun_s:.0f} s: {describe()}")

    showing = asyncio.create_task(show())
    try:
        yield
    finally:
        await _stop(showing)


async def _stop(*tasks: asyncio.Task[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def _read(client: Client, topic: str, seconds: float) -> dict[str, object]:
    receiver = _Receiver(every_latency=False)
    reader = await client.create_reader(topic, InitialPosition.Earliest)
    async with reader, _progress(lambda: f"{receiver.messages:,} received"):
        end_s = time.perf_counter() + seconds
        while (left_s := end_s - time.perf_counter()) > 0:
            try:
                receiver.take(await reader.read_many(timeout_millis=int(left_s * 1000) + 1))
            except OperationTimeout:
                break
    return receiver.report(latency=False)


@asynccontextmanager
async def _publishing(client: Client, load: Load) -> AsyncIterator[_Publisher]:
    async with AsyncExitStack() as stack:
        producers = [
            await stack.enter_async_context(client.create_producer(load.topic))
            for _ in range(load.producers)
        ]
        publisher = _Publisher(producers, load.rate, load.size, load.seconds)
        try:
            yield publisher
        finally:
            if publisher.sent and not load.temporary:
                note(
                    f"sent {counted(publisher.sent, 'message')} to {load.topic}, which keeps them"
                    " like any others; with --temporary, a run deletes its topic"
                )


async def _publish(client: Client, load: Load) -> dict[str, object]:
    async with (
        _publishing(client, load) as publisher,
        _progress(lambda: f"{publisher.sent:,} sent"),
    ):
        return await publisher.run()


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


async def _end_to_end(client: Client, load: Load) -> dict[str, object]:
    receiver = _Receiver(every_latency=load.rate > 0)
    async with (
        _publishing(client, load) as publisher,
        _receiving(client, load.topic, load.subscription) as receive_many,
        _progress(lambda: f"{publisher.sent:,} sent, {receiver.messages:,} received"),
    ):

        async def receive() -> None:
            while not publishing.done() or receiver.messages < publisher.sent:
                receiver.take(await receive_many())

        publishing = asyncio.create_task(publisher.run())
        receiving = asyncio.create_task(receive())
        try:
            published = await publishing
            if receiver.messages < publisher.sent:
                async with asyncio.timeout(max(load.seconds, 30)):
                    await receiving
        finally:
            receiving.cancel()
    return {"publish": published, "consume": receiver.report(latency=True)}


@asynccontextmanager
async def _temporary_topic(client: Client, topic: str) -> AsyncIterator[None]:
    try:
        await client.admin.topics.create(topic)
    except ResourceExists as error:
        raise ResourceExists(f"{error}; --temporary needs the name of a new topic") from error
    try:
        yield
    finally:
        await client.admin.topics.delete(topic, force=True)
        note(f"deleted the temporary topic {topic}")


async def _run(url: str, load: Load) -> dict[str, object]:
    async with (
        Client(url) as client,
        _temporary_topic(client, load.topic) if load.temporary else nullcontext(),
    ):
        if not load.producers:
            return {"consume": await _read(client, load.topic, load.seconds)}
        if load.consume:
            return await _end_to_end(client, load)
        return {"publish": await _publish(client, load)}


def run_load(url: str, load: Load) -> dict[str, object]:
    """Run the load, and return its rates and latencies.

    Raises MagnetarError if an operation fails or if some published messages are not received in
    time.
    """
    run: Any = asyncio.run
    try:
        import uvloop
    except ImportError:
        pass
    else:
        run = uvloop.run
    try:
        report: dict[str, object] = run(_run(url, load))
    except TimeoutError as error:
        raise MagnetarError("some published messages were not received in time") from error
    return report
