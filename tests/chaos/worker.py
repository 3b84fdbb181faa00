"""A worker for tests that kill it. It prints a line when it begins and when it finishes a job.

python -m tests.chaos.worker URL TOPIC HOW SECONDS_A_JOB KEEP_ALIVE_S
"""

import asyncio
import os
import signal
import sys

import magnetar
from magnetar import Consumer, ConsumerType, DeadLetterPolicy, InitialPosition, Message

POISON = b"poison"
MAX_DELIVERIES = 3


def begin(message: Message) -> None:
    print("begin", message.data.decode(), flush=True)
    if message.data == POISON:
        os.kill(os.getpid(), signal.SIGKILL)  # out of memory, say


async def one_by_one(consumer: Consumer, seconds: float) -> None:
    async for message in consumer:
        begin(message)
        await asyncio.sleep(seconds)
        await consumer.acknowledge(message)
        print("done", message.data.decode(), flush=True)


async def many_at_once(consumer: Consumer, _seconds: float) -> None:
    while True:
        for message in await consumer.receive_many(50):
            begin(message)
            consumer.acknowledge(message)
            print("done", message.data.decode(), flush=True)


async def main(url: str, topic: str, how: str, seconds: str, keep_alive_s: str) -> None:
    work = {"one_by_one": one_by_one, "many_at_once": many_at_once}[how]
    async with magnetar.Client(url, keep_alive_interval_seconds=float(keep_alive_s)) as client:
        consumer = await client.subscribe(
            topic,
            "workers",
            consumer_type=ConsumerType.Shared,
            initial_position=InitialPosition.Earliest,
            dead_letter_policy=DeadLetterPolicy(MAX_DELIVERIES),
        )
        await work(consumer, float(seconds))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
