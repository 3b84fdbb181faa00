"""Decoupling: a shop publishes its orders without knowing which services read them.

Billing, the warehouse and the newsletter each have their own subscription, so each gets every
order. Run `python examples/decoupling.py` with a server on this machine or at MAGNETAR_SERVICE_URL.
"""

import asyncio
import json

from magnetar import Client, Consumer

TOPIC = "shop-orders"
SERVICES = ("billing", "warehouse", "newsletter")
ORDERS = [
    {"number": 1, "what": "lamp", "price": 40},
    {"number": 2, "what": "table", "price": 250},
    {"number": 3, "what": "chair", "price": 80},
]


async def serve(service: str, consumer: Consumer) -> str:
    """Read every order for one service, at its own pace."""
    total = 0
    for _ in ORDERS:
        message = await consumer.receive(timeout_millis=10_000)
        total += json.loads(message.data)["price"]
        consumer.acknowledge(message)
    return f"{service} saw {len(ORDERS)} orders worth {total}"


async def main() -> None:
    async with Client() as client:
        consumers = {service: await client.subscribe(TOPIC, service) for service in SERVICES}
        shop = await client.create_producer(TOPIC)
        for order in ORDERS:
            await shop.send(json.dumps(order).encode())
        for line in await asyncio.gather(*(serve(*one) for one in consumers.items())):
            print(line)


if __name__ == "__main__":
    asyncio.run(main())
