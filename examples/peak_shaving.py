"""Peak shaving: the topic absorbs a burst, and the database receives it at a steady rate.

The consumer prefetches few messages and processes RATE per second, however large the backlog is.
"""

import asyncio
import time

from magnetar import Client

TOPIC = "checkouts"
BURST, RATE = 2_000, 1_000


async def main() -> None:
    async with Client() as client:
        consumer = await client.subscribe(TOPIC, "database", receiver_queue_size=100)
        producer = await client.create_producer(TOPIC)
        began_s = time.monotonic()
        await (await producer.send_many([b"checkout %d" % number for number in range(BURST)]))
        print(f"a burst of {BURST} is durable after {time.monotonic() - began_s:.1f} s")

        began_s = time.monotonic()
        for number in range(BURST):
            if (early_s := number / RATE - (time.monotonic() - began_s)) > 0:
                await asyncio.sleep(early_s)
            message = await consumer.receive(timeout_millis=10_000)
            consumer.acknowledge(message)
        print(f"written to the database within {time.monotonic() - began_s:.0f} s or so")


if __name__ == "__main__":
    asyncio.run(main())
