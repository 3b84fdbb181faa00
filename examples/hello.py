"""Publish a greeting and receive it.

Run `magnetar standalone --data DIR` in one terminal, and this program in another.
"""

import asyncio

from magnetar import Client


async def main() -> None:
    async with Client("magnetar://127.0.0.1:6650") as client:
        producer = await client.create_producer("hello")
        message_id = await producer.send(b"Hello, Magnetar!", partition_key="world")
        print(f"durable as {message_id}")

        consumer = await client.subscribe("hello", "hello")
        message = await consumer.receive(timeout_millis=10_000)
        print(f"received {message.data.decode()!r} for {message.partition_key}")
        consumer.acknowledge(message)


if __name__ == "__main__":
    asyncio.run(main())
