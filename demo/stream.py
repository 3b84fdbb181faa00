"""Publishes the flights, consumes them live, kills processes meanwhile, and reads all back."""

import asyncio
import time
import zlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from demo.comparison import Reading
from demo.flights import Flight
from magnetar import Client, InitialPosition, MessageId
from magnetar.errors import OperationTimeout, ProducerQueueFull
from magnetar.message import Message
from magnetar.receiving.consuming import Consumer
from magnetar.sending.producer import Producer

SUBSCRIPTION: Final = "live"
SENDS_PER_YIELD: Final = 256
"""The number of messages to queue before yielding to the event loop."""
STALL_LIMIT_MS: Final = 60_000
WATCH_INTERVAL_S: Final = 0.01
RECEIVE_BATCH_SIZE: Final = 1_000
DELAYED_PAYLOAD: Final = b"a delayed message"
DELAY_S: Final = 8.0
CLOCK_RESOLUTION_S: Final = 0.002


@dataclass(slots=True)
class Kill:
    """A process that was killed in mid-stream, and the effect on publishing."""

    name: str
    role: str
    pid: int
    at_s: float
    """The time of the kill, in seconds after publishing began."""
    at_flight: int
    """The number of flights that were acknowledged before the kill."""
    silence_s: float = 0.0
    """The longest time without a new acknowledgement after the kill and before the next."""


@dataclass(slots=True)
class Counts:
    """The progress of a run, and the duration of each phase."""

    acknowledged: int = 0
    publish_s: float = 0.0
    live_s: float = 0.0
    read_s: float = 0.0
    kills: list[Kill] = field(default_factory=list)


@dataclass(slots=True)
class Delayed:
    """The delayed message. Its times are in seconds after publishing began."""

    due_s: float
    arrived_s: float | None = None
    copies_in_log: int = 0

    def survived(self, kill: Kill) -> bool:
        """Return whether it was still waiting at the kill, arrived when due, and is stored once."""
        return (
            self.arrived_s is not None
            and kill.at_s < self.due_s <= self.arrived_s + CLOCK_RESOLUTION_S
            and self.copies_in_log == 1
        )


@dataclass(frozen=True, slots=True)
class Pause:
    """An action for which publishing waits once `at_flight` flights are acknowledged."""

    at_flight: int
    action: Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class PlannedKill:
    """A plan to kill a process as soon as further flights are acknowledged, in mid-stream."""

    role: str
    name: str
    kill: Callable[[str], int]
    """Kills the named process and returns its process id."""


def share_of(flights: Sequence[Flight], producers: int) -> list[list[Flight]]:
    """Split the flights among producers, keeping each aircraft with one to preserve its order."""
    shares: list[list[Flight]] = [[] for _ in range(producers)]
    for flight in flights:
        shares[zlib.crc32(flight.tail_number.encode()) % producers].append(flight)
    return shares


async def _send_all(producer: Producer, flights: Sequence[Flight]) -> None:
    for number, flight in enumerate(flights, 1):
        while True:
            try:
                producer.send(flight.payload, partition_key=flight.tail_number)
                break
            except ProducerQueueFull:
                await producer.ready()
        if number % SENDS_PER_YIELD == 0:
            await asyncio.sleep(0)
    await producer.flush()


class Stream:
    """One run of the demonstration. `counts`, `live` and `log` may be read while it runs."""

    def __init__(self, url: str, topic: str, flights: Sequence[Flight], producers: int) -> None:
        self._url, self._topic = url, topic
        self._flights, self._producers = flights, producers
        self._open: list[Producer] = []
        self._began_s = 0.0
        self._planned: list[PlannedKill] = []
        self.delayed: Delayed | None = None
        self.counts = Counts()
        self.live = Reading(flights)
        self.log = Reading(flights)

    async def run(self, pauses: Sequence[Pause]) -> None:
        """Publish and consume all flights concurrently.

        Raises MagnetarError in an exception group.
        """
        async with Client(self._url) as client:
            consumer = await client.subscribe(
                self._topic, SUBSCRIPTION, initial_position=InitialPosition.Earliest
            )
            self._began_s = time.perf_counter()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._consume(consumer))
                await self._publish(client, pauses)
            await consumer.close()

    def kill_soon(self, planned: PlannedKill) -> None:
        self._planned.append(planned)

    async def send_delayed(self, client: Client) -> None:
        async with await client.create_producer(self._topic, producer_name="later") as producer:
            self.delayed = Delayed(due_s=self._elapsed_s + DELAY_S)
            await producer.send(DELAYED_PAYLOAD, deliver_after=DELAY_S)

    @property
    def _elapsed_s(self) -> float:
        return time.perf_counter() - self._began_s

    async def _publish(self, client: Client, pauses: Sequence[Pause]) -> None:
        for number in range(self._producers):
            name = f"flights-{number + 1}"
            self._open.append(await client.create_producer(self._topic, producer_name=name))
        for pause in sorted(pauses, key=lambda pause: pause.at_flight):
            await self._publish_until(pause.at_flight)
            await pause.action()
        await self._publish_until(len(self._flights))
        for producer in self._open:
            await producer.close()

    async def _publish_until(self, end: int) -> None:
        began_s = time.perf_counter()
        shares = share_of(self._flights[self.counts.acknowledged : end], self._producers)
        async with asyncio.TaskGroup() as tasks:
            for producer, share in zip(self._open, shares, strict=True):
                tasks.create_task(_send_all(producer, share))
            await self._watch(end)
        self.counts.publish_s += time.perf_counter() - began_s

    async def _watch(self, end: int) -> None:
        """Count acknowledgements up to `end`, and carry out the planned kills after the first."""
        counts = self.counts
        changed_s = self._elapsed_s
        while counts.acknowledged < end:
            await asyncio.sleep(WATCH_INTERVAL_S)
            if counts.kills:
                last = counts.kills[-1]
                last.silence_s = max(last.silence_s, self._elapsed_s - changed_s)
            acknowledged = sum(producer.acknowledged_messages for producer in self._open)
            if acknowledged == counts.acknowledged:
                continue
            counts.acknowledged = acknowledged
            while self._planned:
                planned = self._planned.pop(0)
                pid = planned.kill(planned.name)
                kill = Kill(planned.name, planned.role, pid, self._elapsed_s, acknowledged)
                counts.kills.append(kill)
            changed_s = self._elapsed_s

    async def _consume(self, consumer: Consumer) -> None:
        while not self.live.complete or (self.delayed and self.delayed.arrived_s is None):
            try:
                messages = await consumer.receive_many(RECEIVE_BATCH_SIZE, STALL_LIMIT_MS)
            except OperationTimeout:
                # The missing messages count as lost.
                break
            if not self.live.complete:
                self.counts.live_s = self._elapsed_s
            self._take(self.live, messages)
            for message in messages:
                consumer.acknowledge(message)
            await asyncio.sleep(0)

    async def read_back(self) -> None:
        """Read the whole topic from its first message. Raises MagnetarError."""
        began_s = time.perf_counter()
        async with (
            Client(self._url) as client,
            await client.create_reader(self._topic, MessageId.earliest) as reader,
        ):
            while await reader.has_message_available():
                messages = await reader.read_many(RECEIVE_BATCH_SIZE, STALL_LIMIT_MS)
                self._take(self.log, messages)
        self.counts.read_s = time.perf_counter() - began_s

    def _take(self, reading: Reading, messages: Sequence[Message]) -> None:
        for message in messages:
            if self.delayed is None or message.data != DELAYED_PAYLOAD:
                reading.add(message.producer_name, message.partition_key, message.data)
            elif reading is self.log:
                self.delayed.copies_in_log += 1
            elif self.delayed.arrived_s is None:
                self.delayed.arrived_s = self._elapsed_s
