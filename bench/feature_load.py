"""Clients for the benchmarks of features, each in a process of its own.

`python -m bench.feature_load ROLE URL TOPIC …` prints its figures as the last line, as JSON. Each
message begins with its number, so that the consumer can check what it received.
"""

import argparse
import asyncio
import gc
import json
import time
from typing import Final

import uvloop

from bench.percentiles import Figures
from magnetar import Client, ConsumerType, InitialPosition
from magnetar.errors import OperationTimeout

TOGETHER: Final = 10_000
SUBSCRIPTION: Final = "bench"
NUMBER_BYTES: Final = 8
QUIET_MS: Final = 3_000
COUNTED_TOGETHER: Final = 2_000


async def numbered(url: str, topic: str, count: int) -> Figures:
    """Publish `count` numbered messages of 100 B."""
    filler = bytes(100 - NUMBER_BYTES)
    async with Client(url) as client, await client.create_producer(topic) as producer:
        began_s = time.perf_counter()
        for first in range(0, count, COUNTED_TOGETHER):
            numbers = range(first, min(first + COUNTED_TOGETHER, count))
            payloads = [one.to_bytes(NUMBER_BYTES, "little") + filler for one in numbers]
            await producer.send_many(payloads)
        await producer.flush()
        elapsed_s = time.perf_counter() - began_s
    return {"messages_per_s": round(count / elapsed_s)}


async def acknowledge_odd(url: str, topic: str, count: int) -> Figures:
    """Receive all messages, acknowledge the odd ones, and wait until that is durable."""
    async with Client(url, operation_timeout_seconds=120) as client:
        consumer = await client.subscribe(
            topic,
            SUBSCRIPTION,
            consumer_type=ConsumerType.Shared,
            initial_position=InitialPosition.Earliest,
            receiver_queue_size=50_000,
        )
        began_s = time.perf_counter()
        received = 0
        acknowledgement = None
        while received < count:
            messages = await consumer.receive_many(TOGETHER, timeout_millis=60_000)
            for message in messages:
                if message.data[0] & 1:
                    acknowledgement = consumer.acknowledge(message)
            received += len(messages)
        if acknowledgement is not None:
            await acknowledgement
        elapsed_s = time.perf_counter() - began_s
        print(json.dumps({"messages_per_s": round(count / elapsed_s)}), flush=True)
        await asyncio.sleep(3600)  # the owner is killed while the consumer is connected
    return {}


async def verify_even(url: str, topic: str, count: int) -> Figures:
    """Receive all redelivered messages and check that they are exactly the even ones."""
    seen = bytearray(count)
    repeated = 0
    began_s = time.perf_counter()
    async with Client(url, operation_timeout_seconds=120) as client:
        consumer = await client.subscribe(
            topic, SUBSCRIPTION, consumer_type=ConsumerType.Shared, receiver_queue_size=50_000
        )
        first_s = 0.0
        while True:
            try:
                messages = await consumer.receive_many(
                    TOGETHER, timeout_millis=QUIET_MS if first_s else 120_000
                )
            except OperationTimeout:
                break
            first_s = first_s or time.perf_counter() - began_s
            last_s = time.perf_counter()
            for message in messages:
                number = int.from_bytes(message.data[:NUMBER_BYTES], "little")
                repeated += seen[number]
                seen[number] = 1
                consumer.acknowledge(message)
    even = seen[::2].count(1)
    return {
        "lost": (count + 1) // 2 - even,
        "acknowledged_again": seen[1::2].count(1),
        "repeated": repeated,
        "first_redelivery_s": round(first_s, 2),
        "messages_per_s": round(even / max(last_s - began_s - first_s, 1e-9)),
    }


async def drain(url: str, topic: str, count: int) -> Figures:
    """Consume and acknowledge `count` messages of a backlog, and return the rate."""
    taken = 0
    async with Client(url, operation_timeout_seconds=120) as client:
        consumer = await client.subscribe(
            topic, SUBSCRIPTION, initial_position=InitialPosition.Earliest
        )
        began_s = time.perf_counter()
        while taken < count:
            messages = await consumer.receive_many(TOGETHER, timeout_millis=120_000)
            for message in messages:
                acknowledgement = consumer.acknowledge(message)
            taken += len(messages)
        await acknowledgement
        elapsed_s = time.perf_counter() - began_s
    return {"messages_per_s": round(count / elapsed_s), "seconds": round(elapsed_s, 2)}


ROLES: Final = {
    "numbered": numbered,
    "acknowledge-odd": acknowledge_odd,
    "verify-even": verify_even,
    "drain": drain,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.feature_load", description=__doc__)
    parser.add_argument("role", choices=ROLES)
    parser.add_argument("url")
    parser.add_argument("topic")
    parser.add_argument("--count", type=int, default=0)
    given = parser.parse_args()
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        print(
            json.dumps(runner.run(ROLES[given.role](given.url, given.topic, given.count))),
            flush=True,
        )


if __name__ == "__main__":
    main()
