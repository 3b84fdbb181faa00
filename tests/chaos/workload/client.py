"""A client process. It also runs on the SDK of the previous release.

    python -m tests.chaos.workload.client produce|consume URL HISTORY NAME RATE TIMEOUT_S

At SIGTERM a producer waits for the outcome of all its messages.
"""

import asyncio
import itertools
import random
import signal
import sys
import time
from collections.abc import Awaitable
from pathlib import Path
from typing import Final

import magnetar
from magnetar.errors import BacklogQuotaExceeded, MagnetarError
from tests.chaos.workload.history import KEYS, History, Kind, message_in, payload_of, place_of
from tests.chaos.workload.topics import TOPICS

BURST: Final = 3
CONSUMERS: Final = 2
SLOW_EVERY: Final = 40
SLOW_S: Final = 1.5


class Program:
    def __init__(
        self, client: magnetar.Client, history: History, name: str, rate: float, timeout_s: float
    ) -> None:
        self._client, self._record, self._name, self._rate = client, history.record, name, rate
        self._timeout_s = timeout_s
        self.tasks = asyncio.TaskGroup()
        self.stopping = asyncio.Event()

    async def produce(self, topic: str) -> None:
        producer = await self._client.create_producer(
            topic, self._name, send_timeout_millis=int(self._timeout_s * 1000)
        )
        chance, due_s = random.Random(topic), time.monotonic()
        for number in itertools.count():
            if number % BURST == 0:
                due_s += chance.uniform(0, 2) * BURST * len(TOPICS) / self._rate
                await asyncio.sleep(due_s - time.monotonic())
            await producer.ready()
            if self.stopping.is_set():
                return
            message = f"{self._name} {number}"
            self._record(Kind.SENT, topic, message)
            ticket = producer.send(
                payload_of(message),
                partition_key=str(number % KEYS),
                deliver_after=TOPICS[topic].delay_s or None,
            )
            self.tasks.create_task(self._record_receipt(ticket, topic, message))

    async def _record_receipt(self, ticket: magnetar.Ticket, topic: str, message: str) -> None:
        try:
            receipt = await ticket
        except BacklogQuotaExceeded:
            self._record(Kind.REFUSED, topic, message)
        except MagnetarError as error:
            self._record(Kind.ERROR, topic, message, text=f"send: {error!r}")
        else:
            place = () if TOPICS[topic].delay_s else place_of(receipt)
            self._record(Kind.CONFIRMED, topic, message, place)

    async def consume(self, topic: str) -> None:
        for _ in range(CONSUMERS):
            consumer = await self._client.subscribe(
                topic, self._name, consumer_type=TOPICS[topic].consumer_type
            )
            self.tasks.create_task(self._receive(consumer, topic))

    async def _receive(self, consumer: magnetar.Consumer, topic: str) -> None:
        name = f"{random.getrandbits(32):08x}"
        for count in itertools.count(1):
            received = await consumer.receive()
            fields = topic, message_in(received.data), place_of(received.message_id), self._name
            self._record(Kind.RECEIVED, *fields, name)
            if TOPICS[topic].refuses and count % SLOW_EVERY == 0:
                await asyncio.sleep(SLOW_S)
            self.tasks.create_task(
                self._record_acknowledgement(consumer.acknowledge(received), *fields)
            )

    async def _record_acknowledgement(self, acknowledgement: Awaitable[None], *fields) -> None:
        try:
            await acknowledgement
        except MagnetarError as error:
            self._record(Kind.ERROR, *fields, text=f"acknowledge: {error!r}")
        else:
            self._record(Kind.ACKNOWLEDGED, *fields)


async def main(action: str, url: str, path: str, name: str, rate: str, timeout_s: str) -> None:
    history = History(Path(path))
    async with magnetar.Client(url, operation_timeout_seconds=float(timeout_s)) as client:
        program = Program(client, history, name, float(rate), float(timeout_s))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, program.stopping.set)
        history.record(Kind.STARTED, text=magnetar.__file__)
        async with program.tasks:
            for topic in TOPICS:
                program.tasks.create_task(getattr(program, action)(topic))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
